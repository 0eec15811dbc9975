//! Durations and sizes, as people and other programs spell them.

use std::time::Duration;

/// Parses a duration like `1.5s` or `1h 30min`. Units ignore case, except that `M` is refused.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    if text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
        let (minutes, months) = (text.replace('M', "m"), text.replace('M', "month"));
        return Err(format!("the unit M is ambiguous: write \"{minutes}\" for minutes or \"{months}\" for months"));
    }
    let text = text.to_lowercase();
    let duration = humantime::parse_duration(&text).ok().or_else(|| parse_fraction(&text));
    duration.ok_or_else(|| "expected a duration with a unit, as in \"500ms\", \"1.5s\" or \"15min\"".into())
}

/// Fractions and unit names that humantime does not accept, as in `.5s` or `500 milliseconds`.
fn parse_fraction(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at(text.find(|letter: char| letter.is_ascii_alphabetic())?);
    let unit = if unit.starts_with("millisec") { "ms" } else { unit };
    let one = humantime::parse_duration(&format!("1{unit}")).ok()?;
    Duration::try_from_secs_f64(number.trim().parse::<f64>().ok()? * one.as_secs_f64()).ok()
}

/// Parses a size in bytes as Redis and Kubernetes write it: `1g` and `1G` are 1000³; `1gb`, `1Gi` and `1GiB` are 1024³.
///
/// # Errors
/// What was expected.
pub fn parse_size(text: &str) -> Result<usize, String> {
    let text = text.trim().to_ascii_lowercase().replace('_', "");
    let number = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let bytes = unit_bytes(&text[number.len()..]).and_then(|unit| multiply(number.trim_end(), unit));
    bytes.ok_or_else(|| "expected a size in bytes, as in \"64MiB\", \"1.5Gi\" or \"8gb\"".into())
}

fn unit_bytes(unit: &str) -> Option<usize> {
    if matches!(unit, "" | "b" | "bytes") {
        return Some(1);
    }
    let (prefix, suffix) = unit.split_at(1);
    let base: usize = match suffix {
        "" => 1000,
        "b" | "i" | "ib" => 1024,
        _ => return None,
    };
    base.checked_pow("kmgtpe".find(prefix)? as u32 + 1)
}

fn multiply(number: &str, unit: usize) -> Option<usize> {
    if let Ok(whole) = number.parse::<usize>() {
        return whole.checked_mul(unit);
    }
    let bytes = number.parse::<f64>().ok()? * unit as f64;
    // A fraction of a byte is a mistake, such as a forgotten unit. Rounded to 0, it would mean "no limit".
    let is_valid = bytes == 0.0 || (1.0..usize::MAX as f64).contains(&bytes) && (unit > 1 || bytes.fract() == 0.0);
    is_valid.then_some(bytes.round() as usize)
}
