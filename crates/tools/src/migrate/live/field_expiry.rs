//! When each field of a hash expires on the source.
//!
//! The stream reports an expired field with `HDEL`, just as it reports a client's deletion. Only the field's expiry time tells
//! them apart. The times follow the stream, whether or not its commands are replayed.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use keyval_engine::rdb::Value;
use rustc_hash::FxHashMap;

use super::deadlines::Change;
use super::marks::Key;
use super::translate::Write;

/// The expiry time of each hash field on the source. Keys and fields are held as 64-bit hashes, to bound the memory for each.
#[derive(Default)]
pub struct FieldExpiry {
    hasher: RandomState,
    times: FxHashMap<u64, FxHashMap<u64, u64>>,
    /// The key of the previous write, if that write was an `HDEL` of expired fields.
    just_expired: Option<u64>,
}

impl FieldExpiry {
    /// Records the field expiry times of a copied hash. Those of fields it lacks are kept, because the copy may be newer than the
    /// commands replayed so far.
    pub fn record(&mut self, key: &Key, value: &Value) {
        let mut fields = value.expiring_items().peekable();
        let Some(key) = fields.peek().map(|_| self.hasher.hash_one(key)) else { return };
        fields.for_each(|(name, time)| self.set(key, name, Some(time)));
    }

    /// Records a write. Returns whether it only deletes fields that have expired by `now_ms`, or the hash that their expiry left
    /// empty.
    pub fn observe(&mut self, write: &Write, arguments: &[Bytes], now_ms: u64) -> bool {
        let (Some(first), Some(last)) = (write.keys.first(), write.keys.last()) else { return false };
        let (key, name) = (self.hasher.hash_one(last), &arguments[0][..]);
        let follows_expiry = self.just_expired.take() == Some(key);
        if name == b"HDEL" && arguments.iter().skip(2).all(|field| self.is_due(key, field, now_ms)) {
            self.just_expired = Some(key);
        }
        match write.change {
            Change::Replace(_) => drop(self.times.remove(&key)),
            Change::Inherit => self.inherit(self.hasher.hash_one(first), key, name.eq_ignore_ascii_case(b"copy")),
            Change::Fields(time) => named_fields(arguments).for_each(|field| self.set(key, field, Some(time))),
            _ if self.times.contains_key(&key) => named_fields(arguments).for_each(|field| self.set(key, field, None)),
            _ => {}
        }
        self.just_expired.is_some() || follows_expiry && matches!(name, b"DEL" | b"UNLINK")
    }

    fn is_due(&self, key: u64, field: &[u8], now_ms: u64) -> bool {
        let time = self.times.get(&key).and_then(|fields| fields.get(&self.hasher.hash_one(field)));
        time.is_some_and(|time| *time <= now_ms)
    }

    fn set(&mut self, key: u64, field: &[u8], time: Option<u64>) {
        let (fields, field) = (self.times.entry(key).or_default(), self.hasher.hash_one(field));
        match time {
            Some(time) => fields.insert(field, time),
            None => fields.remove(&field),
        };
        if fields.is_empty() {
            self.times.remove(&key);
        }
    }

    fn inherit(&mut self, from: u64, to: u64, is_copy: bool) {
        match if is_copy { self.times.get(&from).cloned() } else { self.times.remove(&from) } {
            Some(fields) => self.times.insert(to, fields),
            None => self.times.remove(&to),
        };
    }
}

/// The fields whose expiry time a command sets or removes.
fn named_fields(arguments: &[Bytes]) -> impl Iterator<Item = &Bytes> {
    let position = |word: &[u8]| arguments.iter().skip(2).position(|argument| argument.eq_ignore_ascii_case(word));
    // The list of fields follows the key, the options, `FIELDS` and the count.
    let list = || position(b"fields").map_or(arguments.len(), |options| options + 4);
    let (start, step) = match &arguments[0].to_ascii_lowercase()[..] {
        b"hdel" => (2, 1),
        b"hset" | b"hmset" => (2, 2),
        b"hpexpireat" | b"hpersist" | b"hgetdel" => (list(), 1),
        b"hsetex" if position(b"keepttl").is_none_or(|index| index + 2 >= list()) => (list(), 2),
        _ => (arguments.len(), 1),
    };
    arguments.iter().skip(start).step_by(step)
}
