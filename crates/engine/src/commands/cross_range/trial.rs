//! Runs a transaction's commands for one range in a single step, and turns their changes into the share of an intent.

use bytes::BytesMut;
use keyval_faults::planted::{self, Bug};
use keyval_messages::changes::put_change;
use keyval_meter as meter;

use super::batch::{Commands, put_result};
use super::failure::is_error;
use super::intent::IntentHeader;
use super::placeholders::Base;
use crate::commands::tally::{Observation, ScriptCalls};
use crate::commands::{ArgList, Args, CallContext, ChangeLog, Flags, Route, Txn};
use crate::keyspace::Keyspace;

/// What the commands run with.
#[derive(Clone, Copy, Debug)]
pub struct Trial<'a> {
    /// Those of the range.
    pub calls: CallContext<'a>,
    /// Whether a command that may need memory would have to wait or fail.
    pub is_full: bool,
    /// That of the share.
    pub header: IntentHeader<'a>,
    /// The most bytes of the intent.
    pub max_record_bytes: usize,
    /// The length up to which the buffer of the results may grow.
    pub max_results_len: usize,
}

impl Trial<'_> {
    /// Appends the results of the commands to `results`, and their share to `record`. Leaves `keyspace` as it was, and `log` empty.
    ///
    /// None if a key is locked, if a checked command has another result, or if the transaction would
    /// have to fail as a whole. The buffers must then be discarded.
    pub fn run(
        self,
        commands: Commands<'_>,
        (keyspace, log): (&mut Keyspace, &mut ChangeLog),
        is_locked: impl Fn(&[u8]) -> bool,
        (results, record): (&mut BytesMut, &mut Vec<u8>),
    ) -> Option<()> {
        // A monitor must see the calls of a script in their order, which only steps keep across shards.
        if commands.is_checked && log.tally.is_monitored() {
            return None;
        }
        let mut base = Base::of(keyspace);
        let mut txn = Txn::begin(keyspace, log, self.calls);
        txn.tally().is_step = true;
        let keys = meter::run(|| {
            meter::allow(self.max_record_bytes);
            self.run_commands(commands, &mut txn, is_locked, results)
        });
        let keys = keys.ok().flatten();
        txn.tally().is_step = false;
        if let Some(keys) = &keys {
            self.header.put(Some(keys.iter().copied()), &log.outbox.take(), record);
            base.for_each_portable(log.changes(), |change| put_change(record, change));
        }
        log.roll_back(keyspace);
        (keys.is_some() && record.len() <= self.max_record_bytes).then_some(())
    }

    /// Returns the keys of the commands.
    fn run_commands<'c>(
        self,
        mut commands: Commands<'c>,
        txn: &mut Txn<'_>,
        is_locked: impl Fn(&[u8]) -> bool,
        results: &mut BytesMut,
    ) -> Option<ArgList<'c>> {
        let mut keys = ArgList::new();
        let mut arguments = ArgList::new();
        let mut changed_bytes = 0;
        while !commands.is_empty() {
            commands.read(&mut arguments)?;
            let call = txn.admit(Args(&arguments)).ok()?;
            let command = call.command;
            if !command.is_keyed() || command.work.is_compound || self.is_full && command.flags.has(Flags::DENYOOM) {
                return None;
            }
            let savepoint = txn.savepoint();
            if call.keys().any(&is_locked) {
                return None;
            }
            let reply = txn.run(call);
            changed_bytes += txn.changed_bytes_since(savepoint);
            // The other parts of a split command have their effect, so this one must not fail alone.
            let is_torn = matches!(command.work.route, Route::Split(_)) && is_error(&reply);
            if is_torn
                || changed_bytes > self.max_record_bytes
                || results.len() + reply.bulk_bytes() > self.max_results_len
            {
                return None;
            }
            let result_start = results.len();
            put_result(&reply, results);
            if commands.is_checked {
                if commands.expected_result()? != &results[result_start..] && !planted::is(Bug::ReplyUnchecked) {
                    return None;
                }
                results.truncate(result_start);
                let calls = ScriptCalls { command, calls: 1, failed: is_error(&reply).into(), rejected: 0 };
                txn.tally().observe(Observation::ScriptCalls(calls));
            }
            keys.extend(command.key_places(&arguments).map(|index| arguments[index]));
        }
        Some(keys)
    }
}
