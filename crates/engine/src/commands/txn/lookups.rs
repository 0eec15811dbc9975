//! Counts a transaction's keyspace hits and misses.
//!
//! A read of one key is a hit if its handler finds a key, which costs no search of its own. The keys of other commands are looked up first.

use super::Txn;
use super::messages::counts_as_read;
use crate::commands::tally::Tally;
use crate::commands::{Call, DataCommand, Flags, KeyPlaces};

impl Txn<'_> {
    pub(in crate::commands) fn tally(&mut self) -> &mut Tally {
        &mut self.log.tally
    }

    /// Precedes a command. Returns whether [`Txn::count_lookup`] must follow it.
    #[inline(always)]
    pub(in crate::commands) fn observe(&mut self, call: &Call<'_>) -> bool {
        let command = call.command;
        self.log.tally.sample(call, self.options.pinned);
        if command.flags.has(Flags::READONLY) && has_one_key(command) {
            self.log.tally.has_found_key = false;
            return true;
        }
        if call.args.len() != 3 || command.name != "set" {
            self.count_each_lookup(*call);
        }
        false
    }

    /// Follows a read of one key. One that failed without finding its key may not have looked for it.
    #[inline(always)]
    pub(in crate::commands) fn count_lookup(&mut self, has_succeeded: bool) {
        let tally = &mut self.log.tally;
        if has_succeeded || tally.has_found_key {
            tally.lookups.add(tally.has_found_key);
        }
    }

    #[inline(never)]
    fn count_each_lookup(&mut self, call: Call<'_>) {
        // All keys after the first are accessed alike.
        let reads = [counts_as_read(call, 0), !has_one_key(call.command) && counts_as_read(call, 1)];
        if reads == [false; 2] {
            return;
        }
        self.log.apply_early(&mut self.ranges);
        for (_, key) in call.keys().enumerate().filter(|(number, _)| reads[usize::from(*number > 0)]) {
            self.enter(key);
            let entry = self.ranges.current().peek_at(self.hint(key), key);
            self.log.tally.lookups.add(entry.is_some_and(|entry| !entry.is_expired(self.now.wall_ms)));
        }
    }
}

#[inline(always)]
fn has_one_key(command: &DataCommand) -> bool {
    command.keys == KeyPlaces::ONE && command.work.movable_keys.is_none()
}
