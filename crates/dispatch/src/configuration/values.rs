//! Parses the values of `CONFIG SET`. Each error is the reason that Valkey gives.

use std::ops::RangeInclusive;

use keyval_resp as resp;
use keyval_types::{Eviction, KeyspaceEvents};

/// Bounds the value of `save`, which is stored in the dictionary.
const MAX_SAVE_BYTES: usize = 1024;

pub(super) fn integer(text: &[u8], allowed: RangeInclusive<i64>) -> Result<i64, String> {
    within(resp::integer(text).ok_or("argument couldn't be parsed into an integer")?.into(), allowed)
}

pub(super) fn within(number: i128, allowed: RangeInclusive<i64>) -> Result<i64, String> {
    let number = i64::try_from(number).ok().filter(|number| allowed.contains(number));
    number.ok_or_else(|| format!("argument must be between {} and {} inclusive", allowed.start(), allowed.end()))
}

/// A whole number with an optional unit: `k` is 1,000 and `kb` is 1,024.
pub(crate) fn memory(text: &[u8]) -> Result<u64, String> {
    const UNITS: [(&str, u64); 8] = [
        ("", 1),
        ("b", 1),
        ("k", 1_000),
        ("kb", 1 << 10),
        ("m", 1_000_000),
        ("mb", 1 << 20),
        ("g", 1_000_000_000),
        ("gb", 1 << 30),
    ];
    let (digits, unit) = text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let number = digits.iter().try_fold(0u64, |sum, digit| sum.checked_mul(10)?.checked_add((digit - b'0').into()));
    let factor = UNITS.into_iter().find(|(name, _)| unit.eq_ignore_ascii_case(name.as_bytes()));
    let bytes = number.zip(factor).and_then(|(number, (_, factor))| number.checked_mul(factor));
    bytes.ok_or_else(|| "argument must be a memory value".into())
}

pub(super) fn boolean(text: &[u8]) -> Result<bool, String> {
    let is = |name: &[u8]| text.eq_ignore_ascii_case(name);
    if is(b"yes") || is(b"no") { Ok(is(b"yes")) } else { Err("argument must be 'yes' or 'no'".into()) }
}

pub(super) fn one_of(text: &[u8], names: &[&str]) -> Result<String, String> {
    let found = names.iter().find(|name| text.eq_ignore_ascii_case(name.as_bytes()));
    found
        .map(|name| (*name).to_owned())
        .ok_or_else(|| format!("argument(s) must be one of the following: {}", names.join(", ")))
}

pub(crate) fn eviction(text: &[u8]) -> Result<Eviction, String> {
    let found = Eviction::ALL.into_iter().find(|(name, _)| text.eq_ignore_ascii_case(name.as_bytes()));
    found.map(|(_, policy)| policy).ok_or_else(|| {
        "argument(s) must be one of the following: volatile-lru, volatile-lfu, volatile-random, volatile-ttl, \
         allkeys-lru, allkeys-lfu, allkeys-random, noeviction"
            .into()
    })
}

pub(super) fn keyspace_events(text: &[u8]) -> Result<KeyspaceEvents, String> {
    KeyspaceEvents::parse(text).ok_or_else(|| "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".into())
}

/// Pairs of seconds and changes, or nothing.
pub(super) fn save_points(text: &[u8]) -> Result<String, String> {
    let number = |(index, word): (usize, &str)| {
        word.parse::<i64>().ok().filter(|number| *number >= i64::from(index % 2 == 0)).map(|it| it.to_string())
    };
    let numbers: Option<Vec<String>> = match str::from_utf8(text) {
        Ok("") => Some(Vec::new()),
        Ok(text) if text.len() <= MAX_SAVE_BYTES => text.split(' ').enumerate().map(number).collect(),
        _ => None,
    };
    let pairs = numbers.filter(|numbers| numbers.len().is_multiple_of(2));
    pairs.map(|numbers| numbers.join(" ")).ok_or_else(|| "Invalid save parameters".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_values_take_the_units_of_valkey_and_do_not_overflow() {
        let cases = [("0", Some(0)), ("2k", Some(2_000)), ("2KB", Some(2_048)), ("1Gb", Some(1 << 30))];
        let invalid = ["-1", "1.5gb", "1tb", "18446744073709551616", "99999999999gb"].map(|text| (text, None));
        for (text, bytes) in cases.into_iter().chain(invalid) {
            assert_eq!(memory(text.as_bytes()).ok(), bytes, "{text}");
        }
    }

    #[test]
    fn save_points_are_bounded_pairs() {
        assert_eq!(save_points(b"+01 0 3 4").as_deref(), Ok("1 0 3 4"));
        for text in ["1 2 3", "0 1", "1  2", "1 -1", &["1 1"; 300].join(" ")] {
            assert!(save_points(text.as_bytes()).is_err(), "{text}");
        }
    }
}
