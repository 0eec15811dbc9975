//! The value of `backup.schedule`: a cron expression in UTC, or an interval.

use std::str::FromStr;
use std::time::Duration;

use chrono::{DateTime, Utc};
use croner::Cron;

const MAX_INTERVAL: Duration = Duration::from_secs(366 * 86_400);

/// A seventh field would be the year, with which a schedule could run out unnoticed.
const MAX_CRON_FIELDS: usize = 6;

const EXPECTED: &str = "expected an interval such as \"6h\", or a cron expression such as \"30 2 * * *\"";

/// The times at which backups are due. All are whole seconds, given in Unix milliseconds.
#[derive(Clone, Debug)]
pub enum Schedule {
    /// The multiples of this many milliseconds since 1970, so that restarts do not shift them.
    Interval(u64),
    /// The times that match the expression.
    Cron(Box<Cron>),
}

impl Schedule {
    /// The first scheduled time after `wall_ms`, or `u64::MAX` if there is none.
    pub fn next_after(&self, wall_ms: u64) -> u64 {
        match self {
            Self::Interval(step) => (wall_ms - wall_ms % step).saturating_add(*step),
            Self::Cron(cron) => {
                let next = to_date(wall_ms).and_then(|date| cron.find_next_occurrence(&date, false).ok());
                next.and_then(to_wall_ms).unwrap_or(u64::MAX)
            }
        }
    }

    /// The last scheduled time up to `wall_ms`, or 0 if there is none.
    pub fn latest(&self, wall_ms: u64) -> u64 {
        match self {
            Self::Interval(step) => wall_ms - wall_ms % step,
            Self::Cron(cron) => {
                let latest = to_date(wall_ms).and_then(|date| cron.find_previous_occurrence(&date, true).ok());
                latest.and_then(to_wall_ms).unwrap_or(0)
            }
        }
    }
}

fn to_date(wall_ms: u64) -> Option<DateTime<Utc>> {
    DateTime::from_timestamp(i64::try_from(wall_ms / 1000).ok()?, 0)
}

fn to_wall_ms(date: DateTime<Utc>) -> Option<u64> {
    u64::try_from(date.timestamp_millis()).ok()
}

impl FromStr for Schedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let fields = text.split_whitespace().count();
        if fields < 5 && !text.starts_with('@') {
            return parse_interval(text).map(Self::Interval);
        }
        if fields > MAX_CRON_FIELDS {
            return Err("a cron expression has five fields, or six with the seconds first".into());
        }
        let cron = Cron::from_str(text).map_err(|error| format!("{EXPECTED}: {error}"))?;
        let schedule = Self::Cron(Box::new(cron));
        if schedule.next_after(0) == u64::MAX { Err("no date matches this expression".into()) } else { Ok(schedule) }
    }
}

fn parse_interval(text: &str) -> Result<u64, String> {
    if text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
        return Err("the unit M is ambiguous: write m for minutes or month for months".into());
    }
    let interval = humantime::parse_duration(&text.to_lowercase()).map_err(|_| EXPECTED)?;
    if interval.is_zero() || interval.subsec_nanos() != 0 || interval > MAX_INTERVAL {
        return Err("an interval must be whole seconds, from 1s to a year".into());
    }
    Ok(interval.as_secs() * 1000)
}
