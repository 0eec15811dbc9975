//! `SCAN`: all keys, a few at a time. What the client holds as a cursor is a place in a range; see `plan` for the ranges.

use bytes::Bytes;

use super::data::{Scope, integer};
use super::spec::{Flags, Route, Spec, Work};
use super::{errors, glob};
use keyval_messages::client::Reply;

/// How many keys are looked at in a step, unless the client says.
pub(super) const COUNT: usize = 10;
/// How many at most, whatever the client says: a step never takes long.
const MOST: usize = 10_000;
/// A step in a range ends early when it has looked at so many bytes of its pattern, which takes some 20 ms. That is to be rare: what the next ranges
/// have found is of no use then.
const MATCHING: usize = 4 << 20;
/// One key may take that many, and so many more for each of its bytes. Only a long pattern that nearly fits again and again takes more.
const A_BYTE: usize = 16;

/// This family's part of the table.
pub(super) const COMMANDS: &[Spec] = &[Spec {
    name: "scan",
    arity: -2,
    flags: Flags::READONLY,
    categories: &["keyspace"],
    tips: &["nondeterministic_output", "request_policy:special"],
    group: "generic",
    since: "2.8.0",
    summary: "Lists all keys, a few at a time. A key that is there all the time is listed.",
    complexity: "O(1) for a step, O(N) in the number of keys for all",
    work: Work::Data(Route::Scan, scan),
    ..Spec::BASE
}];

/// What a scan was asked.
#[derive(Clone, Copy)]
pub(super) struct Scan<'a> {
    pub(super) cursor: u64,
    pub(super) count: usize,
    pattern: Option<&'a Bytes>,
    /// Whether strings are asked for, which all values are.
    of_strings: bool,
}

impl<'a> Scan<'a> {
    pub(super) fn read(words: &'a [Bytes]) -> Result<Self, Reply> {
        let cursor = std::str::from_utf8(&words[1]).ok().and_then(|text| text.parse().ok());
        let cursor = cursor.ok_or_else(|| Reply::error("ERR invalid cursor"))?;
        let mut scan = Self { cursor, count: COUNT, pattern: None, of_strings: true };
        for option in words[2..].chunks(2) {
            let [name, value] = option else { return Err(errors::syntax()) };
            match &name.to_ascii_uppercase()[..] {
                b"COUNT" => match integer(value)? {
                    count if count < 1 => return Err(errors::syntax()),
                    count => scan.count = count.min(MOST as i64) as usize,
                },
                b"MATCH" if value.len() > glob::LONGEST => return Err(glob::too_long()),
                b"MATCH" => scan.pattern = Some(value),
                b"TYPE" => scan.of_strings = value.eq_ignore_ascii_case(b"string"),
                _ => return Err(errors::syntax()),
            }
        }
        Ok(scan)
    }

    /// The same in as few words as it takes: a client may say an option any number of times.
    pub(super) fn words(&self) -> Vec<Bytes> {
        let mut words = vec!["SCAN".into(), self.cursor.to_string().into()];
        if self.count != COUNT {
            words.extend(["COUNT".into(), self.count.to_string().into()]);
        }
        if let Some(pattern) = self.pattern {
            words.extend(["MATCH".into(), pattern.clone()]);
        }
        if !self.of_strings {
            words.extend(["TYPE".into(), "none".into()]);
        }
        words
    }
}

/// One step in one range. The cursor is the place in it; 0 in the answer: this range is through.
fn scan(scope: &mut Scope<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let scan = Scan::read(words)?;
    let mut step = scope.keyspace().scan(scan.cursor, scan.count);
    let (mut keys, mut seen, mut matching) = (Vec::new(), 0, 0);
    while let Some(entry) = step.entries.get(seen).copied() {
        seen += 1;
        if !scan.of_strings || entry.is_over(scope.wall_ms()) {
            continue;
        }
        let (is_wanted, steps) = scan.pattern.map_or(Ok((true, 0)), |pattern| matches(pattern, entry.key()))?;
        if is_wanted {
            keys.push(Reply::Bulk(entry.to_key()));
        }
        if (matching..matching + steps).contains(&MATCHING) {
            // It ends here, or with the keys that have the place of this one.
            step = scope.keyspace().scan(scan.cursor, seen);
        }
        matching += steps;
    }
    Ok(Reply::Array(vec![Reply::text(step.next.unwrap_or(0).to_string()), Reply::Array(keys)]))
}

/// Whether a key is of the pattern, and how many steps that took.
fn matches(pattern: &[u8], key: &[u8]) -> Result<(bool, usize), Reply> {
    glob::matches_within(pattern, key, MATCHING + A_BYTE * key.len()).ok_or_else(|| {
        let length = key.len();
        Reply::error(format!("ERR the pattern takes too long for a key of {length} bytes; use a shorter one behind *"))
    })
}
