//! Parses the point in time of `keyval restore --before`.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, TimeZone};
use keyval_os::clock::wall_ms;
use keyval_types::time_text;

const EXPECTED: &str = "expected a time such as \"2026-03-01 14:30\" (local), 2026-03-01T14:30:00Z, 2026-03-01, 14:30, \
                        \"yesterday 18:00\", \"2h ago\", now, or Unix seconds";

/// Returns Unix milliseconds. A time without a zone is local, as for `date` and `journalctl`. A time
/// without a date is the last one that has passed.
pub fn parse(text: &str) -> Result<u64, String> {
    parse_at(text, wall_ms(), &TimeZone::system()).ok_or_else(|| EXPECTED.into())
}

fn parse_at(text: &str, now_ms: u64, zone: &TimeZone) -> Option<u64> {
    // In upper case, M would mean months.
    let text = text.trim().to_ascii_lowercase();
    if text == "now" {
        return Some(now_ms);
    }
    if let Some(span) = text.strip_suffix("ago").or(text.strip_prefix('-')) {
        return earlier(now_ms, time_text::parse_duration(span.trim()).ok()?);
    }
    if let Ok(number) = text.trim_start_matches('@').parse::<u64>() {
        return unix_ms(number);
    }
    let absolute = with_offset(&text).or_else(|| match text.strip_suffix("utc").or(text.strip_suffix('z')) {
        Some(text) => in_zone(text.trim(), now_ms, &TimeZone::UTC),
        None => in_zone(&text, now_ms, zone),
    });
    absolute.or_else(|| earlier(now_ms, time_text::parse_duration(&text).ok()?))
}

fn earlier(now_ms: u64, span: Duration) -> Option<u64> {
    now_ms.checked_sub(u64::try_from(span.as_millis()).ok()?)
}

/// Takes seconds or milliseconds by their number of digits. Any other number is more likely a date without its dashes.
fn unix_ms(number: u64) -> Option<u64> {
    match number.checked_ilog10()? + 1 {
        10 => Some(number * 1000),
        13 => Some(number),
        _ => None,
    }
}

fn with_offset(text: &str) -> Option<u64> {
    // `date` prints a space before the offset.
    let time: Timestamp = text.replace(" +", "+").replace(" -", "-").parse().ok()?;
    u64::try_from(time.as_millisecond()).ok()
}

fn in_zone(text: &str, now_ms: u64, zone: &TimeZone) -> Option<u64> {
    let now = zone.to_datetime(Timestamp::from_millisecond(i64::try_from(now_ms).ok()?).ok()?);
    let today = now.date();
    if let Some(time) = time_of_day(text) {
        let on_today = resolve(today.to_datetime(time), zone);
        let is_ahead = on_today.map_or(time > now.time(), |ms| ms > now_ms);
        return if is_ahead { resolve(today.yesterday().ok()?.to_datetime(time), zone) } else { on_today };
    }
    let (date, rest) = match (text.strip_prefix("today"), text.strip_prefix("yesterday")) {
        (Some(rest), _) => (today, rest),
        (_, Some(rest)) => (today.yesterday().ok()?, rest),
        _ => {
            let (date, rest) = text.split_at(text.find(['t', ' ']).unwrap_or(text.len()));
            (Date::strptime("%Y-%m-%d", date).ok()?, rest)
        }
    };
    let time = if rest.is_empty() { Time::midnight() } else { time_of_day(rest)? };
    resolve(date.to_datetime(time), zone)
}

fn time_of_day(text: &str) -> Option<Time> {
    let text = text.trim_start_matches(['t', ' ']);
    ["%H:%M:%S%.f", "%H:%M"].into_iter().find_map(|format| Time::strptime(format, text).ok())
}

/// A local time in Unix milliseconds. None if the clocks skipped it.
fn resolve(local: DateTime, zone: &TimeZone) -> Option<u64> {
    let time = zone.to_ambiguous_timestamp(local);
    if matches!(time.offset(), AmbiguousOffset::Gap { .. }) {
        return None;
    }
    // When clocks go back, an hour happens twice. The earlier one is before the event in either case.
    u64::try_from(time.earlier().ok()?.as_millisecond()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-03-01T12:00:00Z.
    const NOW_MS: u64 = 1_772_366_400_000;

    fn minutes_ago(text: &str) -> Option<u64> {
        parse_at(text, NOW_MS, &TimeZone::fixed(jiff::tz::offset(1))).map(|ms| (NOW_MS - ms) / 60_000)
    }

    #[test]
    fn ordinary_spellings_are_understood() {
        for (text, minutes) in [
            ("now", 0),
            ("2026-03-01T11:30:00Z", 30),
            ("2026-03-01T11:30:00.000z", 30),
            ("2026-03-01 11:30 UTC", 30),
            ("2026-03-01T13:30:00+02:00", 30),
            ("2026-03-01 06:30 -0500", 30),
            ("2026-03-01 12:30", 30),
            ("2026-03-01T12:30:00", 30),
            ("12:30", 30),
            ("13:00", 0),
            ("13:01", 24 * 60 - 1),
            ("23:30", 13 * 60 + 30),
            ("12:30 UTC", 23 * 60 + 30),
            ("2026-03-01", 13 * 60),
            ("today", 13 * 60),
            ("Yesterday 23:00", 14 * 60),
            ("2 hours ago", 120),
            ("1h 30M ago", 90),
            ("-2h", 120),
            ("2h", 120),
            ("@1772366340", 1),
            ("1772366340000", 1),
        ] {
            assert_eq!(minutes_ago(text), Some(minutes), "{text}");
        }
    }

    #[test]
    fn other_text_is_refused() {
        for text in ["", "soon", "2026-02-30", "20260301", "25:00", "03/01/2026", "100 years ago", "1969-01-01"] {
            assert_eq!(minutes_ago(text), None, "{text}");
        }
    }
}
