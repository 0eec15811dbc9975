//! When each key, or the first of its fields, expires.
//!
//! The mesh expires keys by its own clock, while the stream lags. A command that the source ran just before a deadline can reach
//! the mesh after it, and then has another effect. So its keys are copied again if their deadline had passed when it was applied.
//! A deadline here may be too early, which costs a copy, but never too late.

use std::hash::{BuildHasher, RandomState};

use keyval_engine::rdb::Value;
use rustc_hash::FxHashMap;

use super::field_expiry::FieldExpiry;
use super::marks::Key;

/// No deadline.
pub const NEVER: u64 = u64::MAX;

/// The source's clock may be this far behind ours.
const MAX_CLOCK_SKEW_MS: u64 = 600_000;

/// What a command does to the deadlines of the key that it writes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    None,
    /// It replaces or deletes the key, whatever that held, and gives it this deadline.
    Replace(u64),
    Key(u64),
    /// It gives some fields this deadline.
    Fields(u64),
    /// It writes or deletes fields without reading them.
    BlindFields,
    /// The key gets those of the command's first key.
    Inherit,
}

/// Keys are held as 64-bit hashes, to bound the memory for each.
#[derive(Default)]
pub struct Deadlines {
    hasher: RandomState,
    keys: FxHashMap<u64, u64>,
    fields: FxHashMap<u64, u64>,
    len_after_pruning: usize,
    pub field_expiry: FieldExpiry,
}

impl Deadlines {
    fn get(&self, key: &Key) -> (u64, u64) {
        let hash = self.hasher.hash_one(key);
        [&self.keys, &self.fields].map(|map| map.get(&hash).copied().unwrap_or(NEVER)).into()
    }

    fn set(&mut self, key: &Key, (of_key, of_fields): (u64, u64)) {
        let hash = self.hasher.hash_one(key);
        for (map, deadline) in [(&mut self.keys, of_key), (&mut self.fields, of_fields)] {
            match deadline {
                NEVER => map.remove(&hash),
                _ => map.insert(hash, deadline),
            };
        }
    }

    /// The deadline of the key itself.
    pub fn of_key(&self, key: &Key) -> u64 {
        self.get(key).0
    }

    fn earliest(&self, key: &Key) -> u64 {
        let (of_key, of_fields) = self.get(key);
        of_key.min(of_fields)
    }

    /// Records a value, or with `is_first` false a further part of it.
    pub fn record(&mut self, key: &Key, expires_ms: Option<u64>, value: &Value, is_first: bool) {
        self.field_expiry.record(key, value);
        let fields = if let Value::Hash(fields) = value { &fields[..] } else { &[] };
        let earlier = (!is_first).then(|| self.get(key).1);
        let of_fields = fields.iter().filter_map(|field| field.expires_ms).chain(earlier).min();
        self.set(key, (expires_ms.unwrap_or(NEVER), of_fields.unwrap_or(NEVER)));
    }

    /// Records a command, and returns the time before which the mesh must apply it.
    pub fn apply(&mut self, keys: &[Key], change: Change) -> u64 {
        let earliest = keys.iter().map(|key| self.earliest(key)).min().unwrap_or(NEVER);
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return NEVER };
        match change {
            Change::None => {}
            Change::Replace(deadline) => {
                self.set(last, (deadline, NEVER));
                return NEVER;
            }
            Change::Key(deadline) => self.set(last, (deadline, self.get(last).1)),
            Change::Fields(deadline) => {
                let (of_key, of_fields) = self.get(last);
                self.set(last, (of_key, of_fields.min(deadline)));
            }
            // A hash whose fields expire early loses its own deadline with them.
            Change::BlindFields if self.get(last).0 == NEVER => return NEVER,
            Change::BlindFields => {}
            Change::Inherit => self.set(last, self.get(first)),
        }
        earliest
    }

    /// Forgets the keys that went without a `DEL`. Call it only when the stream has caught up.
    pub fn prune(&mut self, now_ms: u64) {
        if self.keys.len() > 2 * self.len_after_pruning {
            self.keys.retain(|_, deadline| deadline.saturating_add(MAX_CLOCK_SKEW_MS) > now_ms);
            self.len_after_pruning = self.keys.len();
        }
    }
}
