//! Tracks *deadlines*: when each key expires, and when the first of its hash fields does.
//!
//! The mesh expires keys by its own clock, while the replication stream lags. A command that the source ran just before a key
//! expired can reach the mesh after the expiry, and then has another effect. So its keys are copied again if their deadline had
//! passed when it was applied. A recorded deadline may be too early, which only costs a copy, but never too late.

use std::hash::{BuildHasher, RandomState};

use keyval_engine::rdb::Value;
use rustc_hash::FxHashMap;

use super::field_expiry::FieldExpiry;
use super::marks::Key;

/// The expiry time of a key or field that does not expire.
pub const NEVER: u64 = u64::MAX;

/// The source's clock may be this far behind ours.
const MAX_CLOCK_SKEW_MS: u64 = 600_000;

/// How a command changes the expiry times of its last key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    None,
    /// The command replaces or deletes the key regardless of its old value, and gives it this expiry time.
    Replace(u64),
    Key(u64),
    /// The command gives some hash fields this expiry time.
    Fields(u64),
    /// The command sets or deletes hash fields regardless of their old values, as `HSET` and `HDEL` do.
    BlindFields,
    /// The last key takes over the expiry times of the command's first key, as in `RENAME` and `COPY`.
    Inherit,
}

/// The expiry time of each key, and the earliest of its hash fields. Keys are held as 64-bit hashes, to bound the memory for each.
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

    /// The expiry time of the key itself, ignoring those of its hash fields.
    pub fn of_key(&self, key: &Key) -> u64 {
        self.get(key).0
    }

    fn earliest(&self, key: &Key) -> u64 {
        let (of_key, of_fields) = self.get(key);
        of_key.min(of_fields)
    }

    /// Records the expiry times of a copied value. If `is_first` is false, `value` is a further part of the same key.
    pub fn record(&mut self, key: &Key, expires_ms: Option<u64>, value: &Value, is_first: bool) {
        self.field_expiry.record(key, value);
        let earlier = (!is_first).then(|| self.get(key).1);
        let of_fields = value.expiring_items().map(|(_, time)| time).chain(earlier).min();
        self.set(key, (expires_ms.unwrap_or(NEVER), of_fields.unwrap_or(NEVER)));
    }

    /// Records how a command changes expiry times. Returns the time from which an expiry in the mesh could alter the command's
    /// effect.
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
            // Expired fields do not alter such a write, unless the hash itself has an expiry: if all its fields expire in the mesh
            // before the write arrives, the write creates a new hash without that expiry.
            Change::BlindFields if self.get(last).0 == NEVER => return NEVER,
            Change::BlindFields => {}
            Change::Inherit => self.set(last, self.get(first)),
        }
        earliest
    }

    /// Forgets keys that expired long ago without a `DEL` in the replication stream. Call it only when the replay has caught up.
    pub fn prune(&mut self, now_ms: u64) {
        if self.keys.len() > 2 * self.len_after_pruning {
            self.keys.retain(|_, deadline| deadline.saturating_add(MAX_CLOCK_SKEW_MS) > now_ms);
            self.len_after_pruning = self.keys.len();
        }
    }
}
