//! The comparison that decides about learned groups: what a group saves, against the keys and the
//! plain commands that it gathers on one core. Both sides are in plain commands a second.
//!
//! A *plain* command is one that runs without a coordinator, and so gains nothing from a group.

use std::iter::Sum;

use bytes::Bytes;
use keyval_keymap::{GroupTable, Pattern};
use keyval_messages::node::evidence::{KEY_USE_SECONDS, KeyUse};

use super::{RangeFigures, show_bytes};

/// A cross-range transaction takes up to 300 µs more CPU than the same one in a group, and a plain
/// command about 15 µs (docs/performance.md).
const COMMANDS_PER_TRANSACTION: f64 = 20.0;

/// Keys must be moved, and then take up the memory of one chain. So many count as one command a
/// second.
const KEYS_PER_COMMAND: f64 = 50.0;

/// Values count as one further key for so many bytes.
const BYTES_PER_KEY: f64 = 4096.0;

/// A new group costs this much for each learned group, itself included. So slow work gets a group
/// while there are few, and leaves the rest of the table to busy work.
pub(super) const PLACE_COST: f64 = 2.0;

/// The cost of a place that two small groups free by becoming one. Only work of 20 transactions a
/// second pays for it, so that slow work does not rearrange the table.
pub(super) const COMBINING_COST: f64 = 20.0 * COMMANDS_PER_TRANSACTION;

/// An existing group gives way only to this many times its savings, so that noise moves no keys.
pub(super) const INCUMBENT_FACTOR: f64 = 2.0;

/// What this many transactions a second save by running in a group.
pub(super) fn savings(transactions: f64) -> f64 {
    transactions * COMMANDS_PER_TRANSACTION
}

/// What some patterns gather on one core.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Burden {
    pub keys: f64,
    pub bytes: f64,
    /// Plain commands a second.
    pub commands: f64,
}

impl Burden {
    /// The contents of a group. Its transactions count as plain, because a larger group saves
    /// nothing on them.
    pub fn of_group(figures: Option<RangeFigures>) -> Self {
        figures.map_or_else(Self::default, |it| Self {
            keys: it.keys as f64,
            bytes: it.bytes as f64,
            commands: it.commands_per_second.unwrap_or(0.0),
        })
    }

    /// The part of the cost that a move has in either direction.
    pub fn cost_of_keys(&self) -> f64 {
        (self.keys + self.bytes / BYTES_PER_KEY) / KEYS_PER_COMMAND
    }

    pub fn cost(&self) -> f64 {
        self.commands + self.cost_of_keys()
    }

    /// Whether these transactions a second pay for the burden, and for `place`. If not, why.
    pub fn check(&self, transactions: f64, place: f64) -> Result<(), String> {
        let saved = savings(transactions);
        if saved > self.cost() + place {
            return Ok(());
        }
        Err(match saved > self.cost() {
            true => format!("{transactions:.1} transactions a second do not pay for a place among the learned groups."),
            false => format!(
                "{transactions:.1} transactions a second do not pay for gathering about {:.0} keys ({}) and {:.0} \
                 other commands a second on one core.",
                self.keys,
                show_bytes(self.bytes as u64),
                self.commands
            ),
        })
    }
}

impl Sum for Burden {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, more| Self {
            keys: sum.keys + more.keys,
            bytes: sum.bytes + more.bytes,
            commands: sum.commands + more.commands,
        })
    }
}

/// A key from a sample of the keyspace.
#[derive(Clone, Debug)]
pub struct KeySize {
    /// The key's name.
    pub key: Bytes,
    /// The number of keys for which it stands.
    pub keys: f64,
    /// The memory of those keys.
    pub bytes: f64,
}

/// Samples of the keys outside all groups and of their plain commands, sorted by key.
#[derive(Debug, Default)]
pub(super) struct Survey(Vec<(Bytes, Burden)>);

impl Survey {
    pub fn new(table: &GroupTable, sizes: Vec<KeySize>, uses: Vec<KeyUse>) -> Self {
        let sizes = sizes.into_iter().map(|KeySize { key, keys, bytes }| (key, Burden { keys, bytes, commands: 0.0 }));
        let uses = uses.into_iter().map(|KeyUse { key, count }| {
            (key, Burden { commands: count as f64 / KEY_USE_SECONDS as f64, ..Burden::default() })
        });
        let mut all: Vec<(Bytes, Burden)> = sizes.chain(uses).filter(|(key, _)| table.find(key).is_none()).collect();
        all.sort_by(|one, other| one.0.cmp(&other.0));
        Self(all)
    }

    pub fn of(&self, pattern: &Pattern) -> Burden {
        let first = self.0.partition_point(|(key, _)| key[..] < *pattern.start());
        let near = self.0[first..].iter().take_while(|(key, _)| key.starts_with(pattern.start()));
        near.filter(|(key, _)| pattern.matches(key)).map(|(_, burden)| *burden).sum()
    }
}
