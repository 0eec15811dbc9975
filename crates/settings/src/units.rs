//! Durations and sizes, as people and other programs spell them.

use keyval_types::time_text;

use std::time::Duration;

/// Parses a duration like `1.5s` or `1h 30min`. Units ignore case, except that `M` is refused.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    if text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
        let (minutes, months) = (text.replace('M', "m"), text.replace('M', "month"));
        return Err(format!("the unit M is ambiguous: write \"{minutes}\" for minutes or \"{months}\" for months"));
    }
    Ok(time_text::parse_duration(&text.to_lowercase())?)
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
