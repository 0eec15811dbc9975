//! Checks the lines of an import file and joins those that belong to one collection.

use std::collections::HashSet;

use bytes::Bytes;
use keyval_engine::values::PartChecker;
use keyval_resp::Limits;

use super::import::EARLIEST_EXPIRY_MS;
use super::value::{Key, KeyPart, Value};

/// The longest key, value or element that a node accepts.
const MAX_VALUE_BYTES: usize = Limits::CLIENT.word;

/// Joins the consecutive lines of an import file that belong to one key. It must not be used again after an error.
#[derive(Default)]
pub struct Assembler {
    /// The lines read so far of a key that spans several, joined into one part that has the number of the last.
    open: Option<KeyPart>,
    /// The fields or members seen so far in the current key, to detect duplicates.
    names: HashSet<Bytes>,
    /// The checks of the current key's type.
    checker: Option<PartChecker>,
}

impl Assembler {
    /// Checks and adds the next line. Returns the whole key if this was its last part.
    pub fn add(&mut self, part: KeyPart) -> Result<Option<Key>, String> {
        self.check_sequence(&part)?;
        check_key(&part.key)?;
        self.check_elements(&part.key.value)?;
        let joined = match self.open.take() {
            Some(mut open) => {
                assert!(open.key.value.append(part.key.value), "both parts have the same type");
                KeyPart { number: part.number, ..open }
            }
            None => part,
        };
        if joined.number < joined.count {
            self.open = Some(joined);
            return Ok(None);
        }
        *self = Self::default();
        joined.key.value.check_whole()?;
        Ok(Some(joined.key))
    }

    /// Fails if a key is incomplete.
    pub fn finish(&self) -> Result<(), String> {
        let Some(KeyPart { number, count, .. }) = &self.open else { return Ok(()) };
        Err(format!("the file ends after part {number} of {count}"))
    }

    fn check_sequence(&self, part: &KeyPart) -> Result<(), String> {
        let KeyPart { key, number, count, database } = part;
        let Some(open) = &self.open else {
            return match (number, count) {
                (_, 2..) if !key.value.has_parts() => Err(format!("a {} cannot have parts", key.value.type_name())),
                (1, 1..) => Ok(()),
                _ if !(1..=*count).contains(number) => Err(format!("there is no part {number} of {count}")),
                _ => Err(format!("part {number} of {count} does not follow part {}", number - 1)),
            };
        };
        if (*database, &key.name, *number, *count) != (open.database, &open.key.name, open.number + 1, open.count) {
            return Err(format!("expected part {} of {} of the preceding key", open.number + 1, open.count));
        }
        match (key.value.type_name(), key.expires_ms) == (open.key.value.type_name(), open.key.expires_ms) {
            true => Ok(()),
            false => Err("all parts of a key must have the same type and expires_ms".into()),
        }
    }

    fn check_elements(&mut self, value: &Value) -> Result<(), String> {
        for (name, expires_ms) in value.named_items() {
            check_expiry(expires_ms)?;
            if !self.names.insert(name.0.clone()) {
                return Err(format!("the {} {name} appears twice", value.kind().descriptor().view.nouns[0]));
            }
        }
        let check = self.checker.get_or_insert_with(|| Value::part_checker(value.kind()));
        check(value)
    }
}

/// Refuses an oversized key or value, or an implausible expiry. Checking here lets the error name the line of the file.
fn check_key(key: &Key) -> Result<(), String> {
    // A document is written in pieces, and its type checks its size.
    let is_too_long =
        !key.value.kind().descriptor().is_document && key.value.blobs().any(|blob| blob.len() > MAX_VALUE_BYTES);
    if key.name.len() > MAX_VALUE_BYTES || is_too_long {
        return Err(format!("a key or value must be at most {}MiB", MAX_VALUE_BYTES >> 20));
    }
    check_expiry(key.expires_ms)
}

/// Refuses an expiry in 1970, which is most likely a TTL or a time in seconds rather than Unix milliseconds.
fn check_expiry(expires_ms: Option<u64>) -> Result<(), String> {
    match expires_ms {
        Some(0) => Err("expires_ms 0 is a time in 1970; for no expiry, use null or -1".into()),
        Some(time @ ..EARLIEST_EXPIRY_MS) => {
            let looks_like = if time < 1_000_000_000 { "a TTL" } else { "seconds" };
            Err(format!(
                "expires_ms {time} is a time in 1970, and looks like {looks_like}; expected Unix time in milliseconds"
            ))
        }
        _ => Ok(()),
    }
}
