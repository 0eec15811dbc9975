//! Decides which keys of database 0 a range may serve (guards K1 and K2 in docs/internals/protocol.md).

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_faults::planted::{self, Bug};
use keyval_types::RangeId;

use super::Locator;
use crate::commands::transaction::{any_queued, split_exec};
use crate::commands::{Args, Call, Refusal, Txn};
use crate::keyspace::Keyspace;

/// What one range of database 0 may serve, by its node's table of groups.
#[derive(Clone, Copy, Debug)]
pub struct Fence<'a> {
    /// The range.
    pub range: RangeId,
    /// The locator of database 0.
    pub locator: Locator<'a>,
    /// The moving keys that are known to be absent at their sources.
    pub cleared: Option<&'a BTreeSet<Bytes>>,
    /// Whether a sender may be wrong about the pinning of database 0: this is its pinned range while it is sharded, or the reverse.
    pub is_pin_disputed: bool,
    /// The time in Unix milliseconds. A record that has expired by then may be a leftover, so it does not show that a key has moved.
    pub wall_ms: u64,
}

impl Fence<'_> {
    /// Whether the range may serve a key.
    pub fn admits_key(self, key: &[u8], keyspace: &Keyspace) -> bool {
        let place = self.locator.place_of(key);
        if place.range != self.range {
            return place.source == Some(self.range) && planted::is(Bug::SourceServes);
        }
        place.source.is_none()
            || keyspace.get(key, self.wall_ms).is_some()
            || self.cleared.is_some_and(|cleared| cleared.contains(key))
            || planted::is(Bug::AbsentTrusted)
    }

    /// Like [`Fence::admits_key`], but a source may also serve a key that it still has (guard K9).
    pub fn admits_read(self, key: &[u8], keyspace: &Keyspace) -> bool {
        let is_source = self.locator.place_of(key).source == Some(self.range);
        self.admits_key(key, keyspace) || is_source && keyspace.get(key, self.wall_ms).is_some()
    }

    /// Whether the range may start a command or an `EXEC`. The keys that a script does not declare are checked while it runs.
    pub fn admits(self, call: Call<'_>, keyspace: &Keyspace) -> bool {
        let Some((watched, _)) = split_exec(call.args) else { return self.admits_command(call, keyspace) };
        let is_refused = |args: Args<'_>| {
            let command = Txn::lookup(args).filter(|command| command.takes(args.len()));
            command.is_some_and(|command| !self.admits_command(Call { command, args }, keyspace))
        };
        watched.iter().all(|(key, _)| self.admits_key(key, keyspace)) && any_queued(call.args, is_refused) != Some(true)
    }

    fn admits_command(self, call: Call<'_>, keyspace: &Keyspace) -> bool {
        if !call.command.is_keyed() {
            return !self.is_pin_disputed;
        }
        call.keys().all(|key| self.admits_key(key, keyspace)) && !call.has_grouped_patterns(self.locator)
    }

    /// Why a nested command may not run in the range. It is relocated if the range would run it but for the groups.
    pub(in crate::commands) fn refusal(self, call: Call<'_>, keyspace: &Keyspace) -> Option<Refusal> {
        if !call.command.is_keyed() {
            return Some(if self.is_pin_disputed { Refusal::Relocated } else { Refusal::WholeDatabase(call.command) });
        }
        let Some(key) = call.keys().find(|key| !self.admits_key(key, keyspace)) else {
            return call.has_grouped_patterns(self.locator).then_some(Refusal::Relocated);
        };
        let place = self.locator.place_of(key);
        let homes = [Some(place.range), place.source, Some(self.locator.map().range_of(key))];
        Some(if self.is_pin_disputed || homes.contains(&Some(self.range)) {
            Refusal::Relocated
        } else {
            Refusal::ForeignKey
        })
    }
}

impl Call<'_> {
    /// Whether the command only reads, and only the one key that it names.
    pub fn reads_one_key(self) -> bool {
        let command = self.command;
        let is_plain = command.is_keyed() && !command.work.is_compound && !command.reads_unnamed_keys();
        is_plain && !command.writes() && self.keys().count() == 1
    }

    /// Whether this is a `SORT` of a key that has a rule, with patterns that name other keys. Those may be elsewhere even if they
    /// share its slot.
    pub(in crate::commands) fn has_grouped_patterns(self, locator: Locator<'_>) -> bool {
        let Some(table) = locator.groups().filter(|_| self.command.reads_unnamed_keys()) else { return false };
        let [_, key, options @ ..] = self.args.0 else { return false };
        options.iter().any(|option| option.contains(&b'*')) && table.find(key).is_some()
    }
}
