//! Refuses the commands that can no longer run in their order (guard G31 in docs/internals/protocol.md): those that a later command has
//! overtaken, and those behind a write of their batch and range that has failed.

use keyval_messages::request::RangeRequest;
use keyval_messages::response::{Rejection, Response};

use super::refusals::ParkReason;
use super::state::CommandId;
use super::{Effect, Router};
use keyval_replication::exactly_once::overtaken;

impl Router {
    /// Gives up on a command that is neither parked nor in flight. It gets `error`, unless it may already have been applied.
    pub(super) fn refuse(&mut self, command: CommandId, error: impl Into<Response>, effects: &mut Vec<Effect>) {
        let reply = self.uncertain_reply(command).cloned().map_or(error.into(), Response::Reply);
        let range = self.request(command).range();
        let RangeRequest { session, write, .. } = *self.request(command);
        if write && reply.is_for_waiting() && !self.is_behind_failure(command) {
            let batch = self.batches.get_mut(&command.batch).expect("the command is not answered");
            batch.failed.insert(range, command.index);
            self.failures.push((command, range, session));
        }
        self.answer(command, reply, effects);
    }

    /// Whether a command must not be sent, because an earlier write of its batch and range has failed. A read that was sent before may
    /// be repeated, since it changes nothing.
    pub(super) fn is_behind_failure(&self, command: CommandId) -> bool {
        let (batch, request) = (&self.batches[&command.batch], self.request(command));
        batch.failed.get(&request.range()).is_some_and(|index| *index < command.index)
            && (request.write || !self.entry(command).was_sent)
    }

    /// Refuses the parked commands behind the writes that have just failed. This must precede any sending of parked commands.
    pub(super) fn refuse_behind_failures(&mut self, effects: &mut Vec<Effect>) {
        for (failed, range, session) in std::mem::take(&mut self.failures) {
            let Some(queue) = self.queues.get(range, session) else { continue };
            let later = queue.parked.range(failed..CommandId { index: u32::MAX, ..failed }).copied();
            for command in later.filter(|command| self.is_behind_failure(*command)).collect::<Vec<_>>() {
                self.refuse_parked(command, Rejection::BehindFailure, effects);
            }
        }
    }

    /// Refuses the parked commands of the same session and range that precede `by`. `by` may have been applied, so they would run out
    /// of order. A command whose reply was lost stays: its head ran it first, so it is in the reply log if `by` depends on it.
    pub(super) fn refuse_overtaken(&mut self, by: CommandId, effects: &mut Vec<Effect>) {
        self.refuse_overtaken_diverted(by, effects);
        if self.parked_queues.is_empty() {
            return;
        }
        let range = self.request(by).range();
        let session = self.request(by).session;
        let Some(queue) = self.queues.get(range, session) else { return };
        let earlier = queue.parked.range(..by).copied();
        for command in earlier.filter(|it| self.entry(*it).park_reason != ParkReason::Lost).collect::<Vec<_>>() {
            self.refuse_parked(command, overtaken(), effects);
        }
    }
}
