//! Numbers a connection's direct writes, and keeps them until they are replicated. If the head loses
//! its shard meanwhile, the router sends them to the next head, which answers from its reply log or
//! runs them (guard G28 in docs/internals/protocol.md).

use bytes::BytesMut;
use keyval_faults::planted::{self, Bug};
use keyval_store::direct::DirectCall;
use keyval_store::exactly_once::{Attempt, WriteId};
use keyval_store::router::raw::{RawCommands, RawLists, RawReply};
use keyval_types::{ShardId, Version};

use crate::worker::WorkerState;

/// The direct writes of one read that wait for replication.
#[derive(Debug, Default)]
pub(crate) struct DirectWrites {
    /// How many have no outcome yet.
    pub waiting: usize,
    /// One list for each shard. Empty unless the writes are numbered.
    kept: RawLists,
    /// The positions of those whose outcome is unknown.
    lost: Vec<u32>,
    /// Keeps the replicas from forgetting the writes while they may still be resent (guard G29).
    hold: Option<u64>,
}

impl DirectWrites {
    /// The id for a write that the dictionary of this version has located.
    #[inline]
    pub fn issue_id(&mut self, version: Version, worker: &mut WorkerState) -> WriteId {
        if self.hold.is_none() && !planted::is(Bug::LowWaterEarly) {
            self.hold = Some(worker.numbers.hold());
        }
        let low_water = worker.numbers.low_water();
        let number = worker.numbers.take(1);
        WriteId { sender: worker.sender, number, low_water, version, attempt: Attempt::First }
    }

    /// The list in which to keep a write for this shard.
    #[inline]
    pub fn list_of(&mut self, shard: ShardId, new: impl FnOnce() -> Box<RawCommands>) -> &mut RawCommands {
        let index = self.kept.iter().position(|list| list.shard == shard).unwrap_or_else(|| {
            self.kept.push(new());
            self.kept.len() - 1
        });
        &mut self.kept[index]
    }

    /// Keeps a command that has replied at once behind writes to its shard, because it may have to run again if they do.
    #[inline]
    pub fn keep_answered(
        &mut self,
        shard: ShardId,
        call: DirectCall<'_>,
        place: u32,
        encode: impl FnOnce(&mut BytesMut),
    ) {
        if let Some(list) = self.kept.iter_mut().find(|list| list.shard == shard) {
            list.push(call.call, call.range(), call.call.command.writes(), place, None, encode);
            list.commands.last_mut().expect("it was just added").reply = Some(RawReply::Kept);
        }
    }

    /// Notes that the outcome of a write is unknown. Returns false if it cannot be resent.
    pub fn note_lost(&mut self, place: u32) -> bool {
        let is_numbered = !self.kept.is_empty();
        self.lost.extend(is_numbered.then_some(place));
        is_numbered
    }

    /// Once all writes have their outcomes, passes those that are lost to `resend`, by shard.
    #[inline]
    pub fn finish(&mut self, worker: &mut WorkerState, mut resend: impl FnMut(Box<RawCommands>)) {
        if self.waiting > 0 {
            return;
        }
        while let Some(mut list) = self.kept.pop() {
            if let Some(first) = list.commands.iter().position(|write| self.lost.contains(&write.place)) {
                list.commands.drain(..first);
                list.commands.retain(|command| command.reply.is_some() || self.lost.contains(&command.place));
                list.were_direct = true;
                resend(list);
            } else {
                worker.recycle(list);
            }
        }
        self.lost.clear();
    }

    /// Resends no write from now on.
    pub fn give_up(&mut self) {
        self.kept.clear();
    }

    /// Lets the replicas forget the writes, because none will be resent.
    #[inline]
    pub fn release(&mut self, worker: &mut WorkerState) {
        if let Some(hold) = self.hold.take() {
            worker.numbers.release(hold);
        }
    }
}
