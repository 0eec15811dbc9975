//! Durations and times as people write and read them.

use std::time::{Duration, SystemTime};

use jiff::{Span, SpanRelativeTo, SpanRound, Timestamp, Unit};

/// 30.44 and 365.25 days. Stored settings depend on these lengths.
const MONTH: Duration = Duration::from_secs(2_630_016);
const YEAR: Duration = Duration::from_secs(31_557_600);

/// Parses a duration such as `500ms`, `1.5d` or `1h 30min`: a sum of numbers with units, in any order. `M` means months.
///
/// # Errors
/// What was expected.
pub fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let sum = if text == "0" { Some(Duration::ZERO) } else { sum_of_terms(text.trim()) };
    sum.ok_or("expected a duration with a unit, as in \"500ms\", \"1.5s\" or \"15min\"")
}

fn sum_of_terms(text: &str) -> Option<Duration> {
    let mut sum = Duration::ZERO;
    let mut rest = text;
    loop {
        let (number, after) = rest.split_at(rest.find(char::is_alphabetic)?);
        let (unit, after) = after.split_at(after.find(|letter: char| !letter.is_alphabetic()).unwrap_or(after.len()));
        let nanos = length_of(unit)?.as_nanos();
        let number = number.replace(char::is_whitespace, "");
        let nanos = match number.parse::<u64>() {
            Ok(whole) => nanos * u128::from(whole),
            Err(_) => (number.parse::<f64>().ok().filter(|it| *it >= 0.0)? * nanos as f64).round() as u128,
        };
        sum =
            sum.checked_add(Duration::new(u64::try_from(nanos / 1_000_000_000).ok()?, (nanos % 1_000_000_000) as u32))?;
        rest = after;
        if rest.is_empty() {
            return Some(sum);
        }
    }
}

fn length_of(unit: &str) -> Option<Duration> {
    let span: Span = format!("1{}", if unit == "M" { "month" } else { unit }).parse().ok()?;
    match (span.get_years(), span.get_months()) {
        (0, 0) => span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok(),
        (0, _) => Some(MONTH),
        _ => Some(YEAR),
    }
}

/// Formats a duration as in `1d 2h` or `1s 500ms`, which [`parse_duration`] reads.
pub fn format_duration(duration: Duration) -> String {
    let in_days = SpanRound::new().largest(Unit::Day).days_are_24_hours();
    match Span::try_from(duration).and_then(|span| span.round(in_days)) {
        Ok(span) => format!("{span:#}"),
        Err(_) => format!("{}s", duration.as_secs()),
    }
}

/// Formats a time in UTC, as in `2026-03-01T12:00:00Z`.
pub fn format_time(time: SystemTime) -> String {
    format!("{:.0}", Timestamp::try_from(time).unwrap_or(Timestamp::MAX))
}

/// Like [`format_time`], with milliseconds.
pub fn format_time_ms(time: SystemTime) -> String {
    format!("{:.3}", Timestamp::try_from(time).unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_read_in_every_spelling_of_earlier_releases() {
        let cases = [
            ("0", 0),
            ("1s500ms", 1_500),
            ("500 msec 1 sec", 1_500),
            (".5s", 500),
            ("0.3s", 300),
            ("2 minutes", 120_000),
        ];
        let long = [
            ("1.5d", 129_600_000),
            ("1day 1hr", 90_000_000),
            ("1wk", 604_800_000),
            ("1M", 2_630_016_000),
            ("1year", 31_557_600_000),
        ];
        for (text, ms) in cases.into_iter().chain(long) {
            let duration = Duration::from_millis(ms);
            assert_eq!(parse_duration(text), Ok(duration), "{text}");
            assert_eq!(parse_duration(&format_duration(duration)), Ok(duration), "{text}");
        }
        for text in ["", "5", "s", "-1s", "1s 5", "1 parsec", "1e400s", "99999999999999999999999y"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_usual_forms_are_stable() {
        let shown = [0, 1_500, 90_000, 93_600_000].map(|ms| format_duration(Duration::from_millis(ms)));
        assert_eq!(shown, ["0s", "1s 500ms", "1m 30s", "1d 2h"]);
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(1_999);
        assert_eq!([format_time(time), format_time_ms(time)], ["1970-01-01T00:00:01Z", "1970-01-01T00:00:01.999Z"]);
    }
}
