//! The raw commands of a batch: one list for each stage and shard. The lists of a stage go to the
//! router together, once all earlier stages are answered. In strict order, the lists of several
//! stages may become one series.

use keyval_faults::planted::{self, Bug};
use keyval_messages::response::Rejection;
use keyval_resp::Protocol;
use keyval_store::direct::ClientOptions;
use keyval_store::router::raw::{RawCommand, RawCommands, RawLists, RawReply};
use keyval_types::{Instant, ShardId};
use smallvec::SmallVec;

use super::{Batch, Slot, State};
use crate::order::{Access, MIN_SERIES_STAGES, Ordering};
use crate::pipeline::PipelineStep;
use crate::worker::WorkerState;

#[derive(Debug, Default)]
pub(super) struct Queued {
    /// Each with its stage. None is empty.
    unsent: SmallVec<[(u16, Box<RawCommands>); 1]>,
    /// How many of the last lists may join a series.
    joinable: usize,
    /// The stage that is being submitted or awaited.
    stage: u16,
    /// How many lists the router has.
    in_flight: usize,
    /// The lists of that stage that have come back.
    answered: RawLists,
    /// The state of the connection when the first command was added, and the time then.
    first: Option<(ClientOptions, Instant)>,
    /// The unsent commands beyond this position are refused, because the one there has failed.
    refused_after: Option<u32>,
}

impl Queued {
    pub fn refuse_after(&mut self, place: u32) {
        if !self.unsent.is_empty() {
            self.refused_after = Some(self.refused_after.map_or(place, |earlier| earlier.min(place)));
        }
    }

    /// Makes a series of the last lists, if a command for a further stage makes that worthwhile.
    fn form_series(&mut self, worker: &mut WorkerState) {
        if self.joinable + 1 < MIN_SERIES_STAGES {
            return;
        }
        let start = self.unsent.len() - self.joinable;
        while self.unsent.len() > start + 1 {
            let (_, list) = self.unsent.remove(start + 1);
            self.unsent[start].1.append(&list);
            worker.recycle(list);
        }
        self.unsent[start].1.is_series = true;
        self.joinable = 0;
    }

    /// Removes one refused command. A write in doubt is spared, because only a head can tell its outcome.
    fn pop_refused(&mut self) -> Option<RawCommand> {
        let failed = self.refused_after?;
        let mut lists = self.unsent.iter_mut().filter(|(_, list)| !list.were_direct);
        let refused = lists.find_map(|(_, list)| list.pop_after(failed))?;
        self.unsent.retain(|(_, list)| !list.commands.is_empty());
        Some(refused)
    }
}

impl Batch {
    /// Whether a raw command is unanswered.
    #[inline]
    pub fn has_queued(&self) -> bool {
        self.queued.in_flight > 0 || !self.queued.unsent.is_empty()
    }

    /// Whether a raw command of the current turn is for this shard.
    #[inline]
    pub(crate) fn has_queued_for(&self, shard: ShardId) -> bool {
        self.queued.unsent.iter().any(|(_, list)| list.shard == shard)
    }

    /// Whether a raw command may be added. After `SELECT` or `HELLO` it could not share a list with the
    /// earlier ones, and so would lose its order.
    #[inline]
    pub(crate) fn may_queue(&self, client: ClientOptions) -> bool {
        !self.has_requests() && self.queued.first.is_none_or(|(first, _)| first == client)
    }

    /// Reserves the next position for a raw command. Returns that, and the list to add the command to.
    /// `is_plain` says that the command is neither a script nor a blocking one.
    #[inline]
    pub(crate) fn add_queued(
        &mut self,
        (access, is_plain): (Access, bool),
        (stage, shard): (u16, ShardId),
        (client, now): (ClientOptions, Instant),
        worker: &mut WorkerState,
        new: impl FnOnce(&mut WorkerState) -> Box<RawCommands>,
    ) -> (u32, &mut RawCommands) {
        let place = self.next_place();
        let write = access.writes.then_some(access.precedence);
        self.stages.add(access, stage);
        self.slots.push_back(Slot { protocol: client.protocol, write, state: State::Waiting, held: 0 });
        let queued = &mut self.queued;
        queued.first.get_or_insert((client, now));
        let may_join = is_plain && self.stages.ordering == Ordering::Strict;
        let is_own = |(own, list): &(u16, Box<RawCommands>)| *own == stage && list.shard == shard && !list.is_series;
        let mut index = queued.unsent.iter().rposition(is_own);
        if may_join && index.is_none() {
            queued.form_series(worker);
            index = queued.unsent.last().filter(|(_, list)| list.is_series).map(|_| queued.unsent.len() - 1);
        }
        let index = index.unwrap_or_else(|| {
            queued.unsent.push((stage, new(worker)));
            queued.joinable += 1;
            queued.unsent.len() - 1
        });
        if !may_join {
            queued.joinable = 0;
        }
        (place, &mut queued.unsent[index].1)
    }

    /// Queues direct writes with an unknown outcome, ahead of all later stages.
    pub(crate) fn resend(&mut self, writes: Box<RawCommands>) {
        assert_eq!(self.queued.stage, 0, "no later stage starts before the direct writes have their outcomes");
        self.queued.unsent.push((0, writes));
    }

    /// Answers a raw command that is refused, or else removes the next list to submit.
    #[inline]
    pub(crate) fn take_queued(&mut self, has_direct_writes: bool, clock: impl Fn() -> Instant) -> Option<PipelineStep> {
        if self.queued.unsent.is_empty() {
            return None;
        }
        self.queued.joinable = 0;
        if let Some(RawCommand { command, arguments, place, .. }) = self.queued.pop_refused() {
            self.record_reply((place, 0), Rejection::BehindFailure.into());
            return Some(PipelineStep::Refused { command, arguments });
        }
        let Queued { unsent, stage, in_flight, .. } = &mut self.queued;
        if *in_flight == 0 && !has_direct_writes {
            *stage = unsent.iter().map(|(stage, _)| *stage).min()?;
        }
        let (_, mut list) = unsent.remove(unsent.iter().position(|(own, _)| own == stage)?);
        // Earlier stages, or the commands that have run after this one was added, have taken time.
        if self.slots.len() > 1 && !list.were_direct {
            list.since = clock();
        }
        *in_flight += 1;
        Some(PipelineStep::Queue(list))
    }

    /// Takes back a list with its replies. Once all lists of its stage are back, `observe` sees them,
    /// with the time at which the batch began.
    #[inline]
    pub fn answer_queued(
        &mut self,
        list: Box<RawCommands>,
        worker: &mut WorkerState,
        observe: impl FnOnce(&[Box<RawCommands>], Instant),
    ) {
        // The commands have been failed already, because the connection is closing.
        if self.queued.in_flight == 0 {
            return;
        }
        let began = self.queued.first.map_or(list.since, |(_, began)| began);
        self.queued.answered.push(list);
        self.queued.in_flight -= 1;
        if self.queued.in_flight > 0 {
            return;
        }
        observe(&self.queued.answered, began);
        while let Some(mut list) = self.queued.answered.pop() {
            if let Some(place) = self.pop.on_answered(&list)
                && self.muted.back() != Some(&place)
            {
                self.muted.push_back(place);
            }
            list.commands.iter_mut().for_each(|command| self.store_raw_reply(command));
            worker.recycle(list);
        }
    }

    #[inline]
    fn store_raw_reply(&mut self, command: &mut RawCommand) {
        // All that is unsent comes later, and may be for the same keys. The router cannot refuse it,
        // because it knows of no failure outside a list.
        let is_relied_on = command.writes || self.stages.ordering == Ordering::Strict;
        if command.has_failed() && is_relied_on && !planted::is(Bug::FailureForgotten) {
            self.queued.refuse_after(command.place);
            self.requests.refuse(|_| true);
        }
        let reply = command.reply.take().expect("the router returns a list when it is answered");
        match reply {
            RawReply::Value(response) => self.record_reply((command.place, 0), response),
            RawReply::Kept => {}
            RawReply::Encoded(bytes) => {
                self.renew_failure();
                self.held += bytes.len();
                let slot = &mut self.slots[command.place as usize - self.written];
                *slot =
                    Slot { protocol: Protocol::Resp2, write: None, held: bytes.len(), state: State::Encoded(bytes) };
            }
        }
    }

    /// Forgets the raw commands, so that late replies are ignored. An idle connection keeps no memory.
    #[inline]
    pub(super) fn clear_queued(&mut self) {
        if self.queued.first.is_some() || self.has_queued() {
            self.queued = Queued::default();
        }
    }

    /// The lists that are back, and wait for the rest of their stage.
    pub fn answered_lists(&self) -> &[Box<RawCommands>] {
        &self.queued.answered
    }
}
