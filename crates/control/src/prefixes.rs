//! Adds keys up by their names without the ids, in bounded memory.
//!
//! A name consists of segments, which end with `:`, `/` or `|`. A segment that looks like an id
//! becomes `*` at once. Other ids, such as user names, are recognized by their number: where many
//! segments follow the same beginning, those with few keys and little memory become `*` too. Folding
//! only ever makes a pattern more general, so every key stays counted once, and begins with the
//! bytes before its pattern's first `*`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use keyval_messages::node::usage::{KeyTotals, Prefix};

/// In a name with more segments, the last of these is a `*` for all the rest.
const MAX_SEGMENTS: usize = 5;
const MAX_SEGMENT_BYTES: usize = 40;

/// The most patterns while keys are added, and in the result.
const MAX_PATTERNS: usize = 4096;
const MAX_RESULTS: usize = 256;

/// More segments than this after one beginning are taken for ids. The first limit applies while keys
/// are added, when a real prefix may still have few of them.
const MAX_SIBLINGS_WHILE_ADDING: usize = 512;
const MAX_SIBLINGS: usize = 32;

/// A segment stays if it has this many keys, or more than this part of its siblings' keys or memory.
const MIN_KEYS: u64 = 100;
const MIN_SHARE_DIVISOR: u64 = 50;

/// The totals of each segment that follows one beginning.
type Segments<'a> = BTreeMap<&'a [u8], KeyTotals>;

/// The totals of each pattern. A pattern is stored behind one byte with its database's number.
#[derive(Debug, Default)]
pub struct PrefixTable {
    patterns: BTreeMap<Vec<u8>, KeyTotals>,
    buffer: Vec<u8>,
}

impl PrefixTable {
    /// Counts a key, or the keys of another table's pattern.
    pub fn add(&mut self, database: u8, name: &[u8], totals: KeyTotals) {
        self.buffer.clear();
        self.buffer.push(database);
        push_pattern(name, &mut self.buffer);
        if let Some(sum) = self.patterns.get_mut(&self.buffer) {
            *sum += totals;
            return;
        }
        self.patterns.insert(self.buffer.clone(), totals);
        if self.patterns.len() > MAX_PATTERNS {
            self.fold_ids(|count, _| count > MAX_SIBLINGS_WHILE_ADDING);
            self.shrink_to(MAX_PATTERNS / 2);
        }
    }

    /// Counts the result of another table.
    pub fn merge(&mut self, prefixes: &[Prefix]) {
        prefixes.iter().for_each(|prefix| self.add(prefix.database, &prefix.pattern, prefix.totals));
    }

    /// The prefixes, largest first.
    pub fn finish(mut self) -> Vec<Prefix> {
        self.fold_ids(|count, has_wildcard| count > MAX_SIBLINGS || has_wildcard);
        self.shrink_to(MAX_RESULTS);
        let prefix = |(pattern, totals): (Vec<u8>, KeyTotals)| Prefix {
            database: pattern[0],
            pattern: pattern[1..].to_vec().into(),
            totals,
        };
        self.take_by_size().into_iter().map(prefix).collect()
    }

    /// Replaces small segments with `*`. `are_ids` gets the number of segments after one beginning,
    /// and whether `*` is among them.
    fn fold_ids(&mut self, are_ids: impl Fn(usize, bool) -> bool) {
        for depth in 0..MAX_SEGMENTS {
            let mut groups: BTreeMap<&[u8], (KeyTotals, Segments<'_>)> = BTreeMap::new();
            for (pattern, totals) in &self.patterns {
                if let Some([beginning, segment, _]) = split(pattern, depth) {
                    let (group, segments) = groups.entry(beginning).or_default();
                    *group += *totals;
                    *segments.entry(segment).or_default() += *totals;
                }
            }
            groups.retain(|_, (_, segments)| are_ids(segments.len(), segments.contains_key(&b"*"[..])));
            if groups.is_empty() {
                continue;
            }
            let mut folded: BTreeMap<Vec<u8>, KeyTotals> = BTreeMap::new();
            for (pattern, totals) in &self.patterns {
                let pattern = match split(pattern, depth) {
                    Some([beginning, segment, rest])
                        if groups.get(beginning).is_some_and(|(group, all)| is_small(all[segment], *group)) =>
                    {
                        [beginning, b"*", rest].concat()
                    }
                    _ => pattern.clone(),
                };
                *folded.entry(pattern).or_default() += *totals;
            }
            self.patterns = folded;
        }
    }

    /// Cuts the smaller patterns off after their first segment, or else before it.
    fn shrink_to(&mut self, limit: usize) {
        for depth in [1, 0] {
            if self.patterns.len() <= limit {
                return;
            }
            for (rank, (pattern, totals)) in self.take_by_size().into_iter().enumerate() {
                let pattern = match split(&pattern, depth) {
                    Some([beginning, ..]) if rank >= limit / 2 => [beginning, b"*"].concat(),
                    _ => pattern,
                };
                *self.patterns.entry(pattern).or_default() += totals;
            }
        }
    }

    fn take_by_size(&mut self) -> Vec<(Vec<u8>, KeyTotals)> {
        let mut all: Vec<_> = std::mem::take(&mut self.patterns).into_iter().collect();
        all.sort_unstable_by(|a, b| (Reverse(a.1.bytes), &a.0).cmp(&(Reverse(b.1.bytes), &b.0)));
        all
    }
}

/// The bytes with which all keys of a pattern begin, or `None` if the pattern is a key's whole name.
pub fn fixed_beginning(pattern: &[u8]) -> Option<&[u8]> {
    pattern.iter().position(|byte| *byte == b'*').map(|end| &pattern[..end])
}

fn is_small(segment: KeyTotals, group: KeyTotals) -> bool {
    segment.keys < MIN_KEYS
        && segment.keys <= group.keys / MIN_SHARE_DIVISOR
        && segment.bytes <= group.bytes / MIN_SHARE_DIVISOR
}

fn is_separator(byte: &u8) -> bool {
    matches!(byte, b':' | b'/' | b'|')
}

/// Splits a stored pattern into what precedes a segment, that segment, and what follows it.
fn split(pattern: &[u8], depth: usize) -> Option<[&[u8]; 3]> {
    let mut start = 1;
    for _ in 0..depth {
        start += pattern[start..].iter().position(is_separator)? + 1;
    }
    let end = pattern[start..].iter().position(is_separator).map_or(pattern.len(), |length| start + length);
    Some([&pattern[..start], &pattern[start..end], &pattern[end..]])
}

/// Appends a name with `*` for what looks like an id. It reads a bounded part of the name.
fn push_pattern(mut name: &[u8], pattern: &mut Vec<u8>) {
    for number in 1..=MAX_SEGMENTS {
        let Some(length) = name.iter().take(8 * MAX_SEGMENT_BYTES).position(is_separator) else {
            return push_segment(&name[..name.len().min(8 * MAX_SEGMENT_BYTES)], pattern);
        };
        if number == MAX_SEGMENTS {
            return pattern.push(b'*');
        }
        push_segment(&name[..length], pattern);
        pattern.push(name[length]);
        name = &name[length + 1..];
    }
}

fn push_segment(segment: &[u8], pattern: &mut Vec<u8>) {
    match start_of_id(segment) {
        None if segment.len() <= MAX_SEGMENT_BYTES => pattern.extend(segment),
        Some(start) if start < MAX_SEGMENT_BYTES - 1 => {
            pattern.extend(&segment[..start]);
            pattern.push(b'*');
            if segment.ends_with(b"}") {
                pattern.push(b'}');
            }
        }
        _ => pattern.push(b'*'),
    }
}

/// An id is an email address, or begins with the first word that has a digit. A version such as `v2`
/// is none, and `key` in `key17` is not part of it.
fn start_of_id(segment: &[u8]) -> Option<usize> {
    if segment.contains(&b'@') {
        return Some(0);
    }
    if matches!(segment, [b'v', digit] if digit.is_ascii_digit()) {
        return None;
    }
    let digit = segment.iter().position(u8::is_ascii_digit)?;
    let word = segment[..digit].iter().rposition(|byte| !byte.is_ascii_alphabetic()).map_or(0, |end| end + 1);
    let letters = &segment[word..digit];
    let is_numbered_name = letters.len() >= 2
        && !letters.iter().all(u8::is_ascii_hexdigit)
        && segment[digit..].iter().all(|byte| !byte.is_ascii_alphabetic());
    Some(if is_numbered_name { digit } else { word })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::{Rng, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    fn key(bytes: u64) -> KeyTotals {
        KeyTotals { keys: 1, bytes, ..KeyTotals::default() }
    }

    fn keys_by_pattern(table: PrefixTable) -> Vec<(String, u64)> {
        table.finish().iter().map(|it| (String::from_utf8_lossy(&it.pattern).into_owned(), it.totals.keys)).collect()
    }

    #[test]
    fn numbers_hashes_uuids_and_addresses_are_ids() {
        for (name, expected) in [
            ("session:9f86d081884c7d65", "session:*"),
            ("user:{1042}:cart", "user:{*}:cart"),
            ("celery-task-meta-550e8400-e29b-41d4-a716-446655440000", "celery-task-meta-*"),
            ("cache:v2:page/17/comments", "cache:v2:page/*/comments"),
            ("login:ann@example.com", "login:*"),
            ("key17", "key*"),
            ("abc17", "*"),
            (":1:views.home", ":*:views.home"),
            ("a:b:c:d:e:f", "a:b:c:d:*"),
            ("queue:mail", "queue:mail"),
            ("", ""),
        ] {
            let mut pattern = Vec::new();
            push_pattern(name.as_bytes(), &mut pattern);
            assert_eq!(String::from_utf8_lossy(&pattern), expected);
        }
    }

    #[test]
    fn ids_of_letters_are_folded_and_a_large_key_and_a_small_prefix_among_them_stay() {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let mut table = PrefixTable::default();
        for number in 0..30_000 {
            let name: String = (0..12).map(|_| random.gen_range('g'..='z')).collect();
            table.add(0, format!("user:{name}:profile").as_bytes(), key(100));
            if number % 200 == 0 {
                table.add(0, format!("lock:{number}").as_bytes(), key(10));
            }
            if number == 20_000 {
                table.add(0, b"user:admin:feed", key(1 << 20));
            }
            assert!(table.patterns.len() <= MAX_PATTERNS);
        }
        let expected = [("user:*:profile", 30_000), ("user:admin:feed", 1), ("lock:*", 150)];
        assert_eq!(keys_by_pattern(table), expected.map(|(pattern, keys)| (pattern.to_owned(), keys)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 8, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn every_key_is_counted_once_under_a_pattern_that_it_begins_with(
            names in prop::collection::vec((0..3u8, "[a-h1:/*{}@]{0,24}"), 0..6_000),
        ) {
            let mut table = PrefixTable::default();
            names.iter().for_each(|(database, name)| table.add(*database, name.as_bytes(), key(3)));
            let prefixes = table.finish();
            prop_assert!(prefixes.len() <= MAX_RESULTS);
            prop_assert_eq!(prefixes.iter().map(|it| it.totals.bytes).sum::<u64>(), 3 * names.len() as u64);
            for Prefix { database, pattern, totals } in prefixes {
                let matches = |name: &[u8]| fixed_beginning(&pattern).map_or(pattern == name, |it| name.starts_with(it));
                let matching = names.iter().filter(|(at, name)| *at == database && matches(name.as_bytes()));
                prop_assert!(matching.count() as u64 >= totals.keys, "{:?}", pattern);
            }
        }
    }
}
