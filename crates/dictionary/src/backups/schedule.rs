//! The value of `backup.schedule`: a cron expression, or an interval. As in a crontab, `CRON_TZ=ZONE` may precede it.

use keyval_types::time_text;

use std::str::FromStr;
use std::time::Duration;

use croner::Cron;
use jiff::tz::{self, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};

const MAX_INTERVAL: Duration = Duration::from_secs(366 * 86_400);

/// A seventh field would be the year, with which a schedule could run out unnoticed.
const MAX_CRON_FIELDS: usize = 6;

const ZONE_PREFIX: &str = "CRON_TZ=";

const EXPECTED: &str = "expected an interval such as \"6h\", or a cron expression such as \"30 2 * * *\"";

/// The times at which backups are due. All are whole seconds, given in Unix milliseconds.
#[derive(Clone, Debug)]
pub enum Schedule {
    /// The multiples of this many milliseconds since 1970, so that restarts do not shift them.
    Interval(u64),
    /// The times that match the expression in this zone.
    Cron(Box<Cron>, TimeZone),
}

/// A zone of the IANA database, with the rules that this host has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeZone(tz::TimeZone);

impl Default for TimeZone {
    fn default() -> Self {
        Self(tz::TimeZone::UTC)
    }
}

impl TimeZone {
    /// The hours since 1970 that the zone's clocks show at a Unix time.
    pub fn local_hours(&self, wall_ms: u64) -> i64 {
        to_date(wall_ms, self)
            .map_or(0, |date| (date.timestamp().as_second() + i64::from(date.offset().seconds())) / 3600)
    }

    /// The text of a schedule in this zone, unless it names one itself.
    pub fn apply_to(&self, schedule: &str) -> String {
        let is_unchanged = *self == Self::default() || schedule.starts_with(ZONE_PREFIX);
        if is_unchanged { schedule.to_owned() } else { format!("{ZONE_PREFIX}{self} {schedule}") }
    }
}

impl FromStr for TimeZone {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // All nodes must accept the same names, also where the host lacks some, such as `US/Pacific`.
        let known = TimeZoneDatabase::bundled().get(text).ok().filter(|zone| zone.iana_name().is_some());
        known
            .map(|known| Self(tz::db().get(text).unwrap_or(known)))
            .ok_or_else(|| "expected a time zone such as \"Europe/Oslo\" or \"UTC\"".into())
    }
}

impl std::fmt::Display for TimeZone {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0.iana_name().expect("the zone was found by its name"))
    }
}

impl Schedule {
    /// The first scheduled time after `wall_ms`, or `u64::MAX` if there is none.
    pub fn next_after(&self, wall_ms: u64) -> u64 {
        match self {
            Self::Interval(step) => (wall_ms - wall_ms % step).saturating_add(*step),
            Self::Cron(cron, zone) => {
                let next = to_date(wall_ms, zone).and_then(|date| cron.find_next_occurrence(&date, false).ok());
                next.and_then(to_wall_ms).unwrap_or(u64::MAX)
            }
        }
    }

    /// The last scheduled time up to `wall_ms`, or 0 if there is none.
    pub fn latest(&self, wall_ms: u64) -> u64 {
        match self {
            Self::Interval(step) => wall_ms - wall_ms % step,
            Self::Cron(cron, zone) => {
                let latest = to_date(wall_ms, zone).and_then(|date| cron.find_previous_occurrence(&date, true).ok());
                latest.and_then(to_wall_ms).unwrap_or(0)
            }
        }
    }
}

fn to_date(wall_ms: u64, zone: &TimeZone) -> Option<ZonedDateTime> {
    Some(Timestamp::from_second(i64::try_from(wall_ms / 1000).ok()?).ok()?.to_zoned_datetime(zone.0.clone()))
}

fn to_wall_ms(date: ZonedDateTime) -> Option<u64> {
    u64::try_from(date.timestamp().as_millisecond()).ok()
}

impl FromStr for Schedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (zone, text) = match text.strip_prefix(ZONE_PREFIX).and_then(|rest| rest.split_once(' ')) {
            Some((zone, rest)) => (zone.parse()?, rest.trim_start()),
            None => (TimeZone::default(), text),
        };
        let fields = text.split_whitespace().count();
        if fields < 5 && !text.starts_with('@') {
            return parse_interval(text).map(Self::Interval);
        }
        if fields > MAX_CRON_FIELDS {
            return Err("a cron expression has five fields, or six with the seconds first".into());
        }
        let cron = Cron::from_str(text).map_err(|error| format!("{EXPECTED}: {error}"))?;
        let schedule = Self::Cron(Box::new(cron), zone);
        if schedule.next_after(0) == u64::MAX { Err("no date matches this expression".into()) } else { Ok(schedule) }
    }
}

fn parse_interval(text: &str) -> Result<u64, String> {
    if text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
        return Err("the unit M is ambiguous: write m for minutes or month for months".into());
    }
    let interval = time_text::parse_duration(&text.to_lowercase()).map_err(|_| EXPECTED)?;
    if interval.is_zero() || interval.subsec_nanos() != 0 || interval > MAX_INTERVAL {
        return Err("an interval must be whole seconds, from 1s to a year".into());
    }
    Ok(interval.as_secs() * 1000)
}
