//! Routes each effect of a store or router to a state machine in the process, to a peer, or to the simulator. The production `actors` route
//! them the same way.

use std::collections::BTreeMap;

use super::worker::{Origin, WorkerInput};
use super::{BatchCommand, BatchSource, Node, NodeInput, Output, PendingBatch};
use keyval_control::{heartbeat, ownership};
use keyval_messages::batch::BatchMessage;
use keyval_messages::batch::MemoryMessage;
use keyval_messages::heartbeat::FailureReason;
use keyval_messages::node::NodeMessage;
use keyval_messages::request::RangeOperation;
use keyval_messages::request::{Outcome, RangeRequest, RelayMessage};
use keyval_messages::response::Rejection;
use keyval_pipeline::Bundle;
use keyval_store::router::raw::RawEffect;
use keyval_store::{router, store};
use keyval_types::{NodeId, RangeId};

/// The requests that belong to cross-range transactions, or to cross-range reads without locks.
pub(super) fn of_coordinators(requests: &[RangeRequest]) -> impl Iterator<Item = RangeRequest> {
    let is_own = |request: &&RangeRequest| {
        matches!(request.operation, RangeOperation::Participant(_) | RangeOperation::Batch(..))
    };
    requests.iter().filter(is_own).cloned()
}

impl Node {
    pub(super) fn route_store(&mut self, worker: usize, effect: store::Effect, out: &mut Vec<Output>) {
        match effect {
            store::Effect::Outcomes { ticket, from, outcomes } if self.workers[worker].awaits(ticket) => {
                (from..)
                    .zip(outcomes)
                    .for_each(|(place, outcome)| self.on_direct_outcome((worker, ticket), place, outcome, out));
            }
            store::Effect::Outcomes { ticket, from, outcomes } => {
                self.on_outcomes(ticket, from, outcomes.into_vec(), out)
            }
            store::Effect::Send { to, frame } => out.push(Output::Send(to, NodeMessage::Chain(frame))),
            store::Effect::SendWatches { to, handover } => out.push(Output::Send(to, NodeMessage::Watches(handover))),
            store::Effect::SendRewind { to, frame } => out.push(Output::Send(to, NodeMessage::Rewind(frame))),
            store::Effect::CaughtUp { range, epoch, joiner, incarnation, bytes } => {
                let input = ownership::Input::CaughtUp { range, epoch, joiner, incarnation, bytes };
                self.post(NodeInput::Ownership(input));
            }
            store::Effect::Filled(level) => {
                let workers = self.stores.len();
                self.post(NodeInput::Heartbeat(heartbeat::Input::Filled { worker, workers, level }));
            }
            // Simulated nodes never suspend timeouts.
            store::Effect::SuspendTimeouts => {}
            store::Effect::Sealed { shard, seal } => {
                self.post(NodeInput::Ownership(ownership::Input::Sealed { shard, seal }));
            }
            store::Effect::Parked { range, epoch } => {
                self.post(NodeInput::Ownership(ownership::Input::Parked { range, epoch }));
            }
            store::Effect::Vouched { id, ranges } => {
                self.post(NodeInput::Ownership(ownership::Input::Vouched { id, ranges }));
            }
            store::Effect::Recollected { id, copies, health } => {
                self.post(NodeInput::Ownership(ownership::Input::Recollected { id, copies, health }));
            }
            store::Effect::Archive { number, records, .. } => out.push(Output::Archive(worker, number, records)),
            store::Effect::Announce(range, announcements) => {
                self.pubsub.with(out, |broker, effects| broker.announce(&announcements, effects));
                let chain = self.stores[worker].chain(range).cloned();
                out.extend(chain.map(|chain| Output::Announced(range, chain, announcements)));
            }
            store::Effect::Overdue(overdue) => self.post(NodeInput::Router(router::Input::Overdue(overdue))),
            store::Effect::Recall(ranges) => out.push(Output::Recall(worker, ranges)),
            // The simulated archive loads them anyway, as a real one does if it has begun.
            store::Effect::CancelRecall(_) => {}
            store::Effect::Salvage(lookups) => out.push(Output::Salvage(worker, lookups)),
            store::Effect::Counted { asker, id, counted } => {
                self.post(NodeInput::Ownership(ownership::Input::Counted { asker, id, counted }));
            }
        }
    }

    pub(super) fn route_memory_messages(&mut self, worker: usize, out: &mut Vec<Output>) {
        while let Some((to, message)) = self.stores[worker].take_memory_message() {
            if to == self.me().0 {
                self.post_memory_message(to, &message);
            } else {
                out.push(Output::Send(to, NodeMessage::Batch(BatchMessage::Memory(message))));
            }
        }
    }

    pub(super) fn post_memory_message(&mut self, from: NodeId, message: &MemoryMessage) {
        for worker in message.recipients(self.stores.len()) {
            self.post_to_worker(worker, WorkerInput::Memory(from, message.clone()));
        }
    }

    pub(super) fn route_router(&mut self, worker: usize, effect: router::Effect, out: &mut Vec<Output>) {
        let workers = self.routers.len() as u64;
        let unique = |id: u64| id * workers + worker as u64;
        match effect {
            router::Effect::Raw(RawEffect::Send(to, mut batch)) => {
                self.routes.forwarded += 1;
                batch.id = unique(batch.id);
                out.push(Output::Send(to, NodeMessage::Batch(BatchMessage::Commands(batch))));
            }
            router::Effect::Raw(RawEffect::Execute(shard, client, mut batch)) => {
                let to = self.worker(shard);
                self.routes.bundled += u64::from(to != worker);
                batch.id = unique(batch.id);
                self.post_to_worker(to, WorkerInput::Execute(Origin::Router, Bundle::local(batch, client)));
            }
            router::Effect::Raw(RawEffect::Answered(list)) => self.post_to_worker(worker, WorkerInput::Answered(list)),
            router::Effect::Raw(RawEffect::InvalidReplies(peer)) => panic!("{peer} has sent invalid replies"),
            router::Effect::Local { ticket, requests } => {
                out.extend(of_coordinators(&requests).map(|request| Output::Requested(self.me().0, request)));
                self.submit_to_stores(BatchSource::Router { ticket: unique(ticket) }, requests, out);
            }
            router::Effect::Carry { to, id, requests } => {
                out.extend(of_coordinators(&requests).map(|request| Output::Requested(to, request)));
                out.push(Output::Send(to, NodeMessage::Relay(RelayMessage::Carry { id: unique(id), requests })));
            }
            router::Effect::Answer { ticket, place, reply } if self.workers[worker].sessions.contains_key(&ticket) => {
                self.post_to_worker(worker, WorkerInput::Answer(ticket, place, reply));
            }
            router::Effect::Answer { ticket, place, reply } => out.push(Output::Answer(ticket, place, reply)),
            router::Effect::Coordinated { .. } => {}
            router::Effect::CreateRange(range) => {
                self.post(NodeInput::Ownership(ownership::Input::CreateRange(range)));
            }
            router::Effect::Unreachable(peer) => {
                self.post(NodeInput::Heartbeat(heartbeat::Input::Unreachable(peer, FailureReason::Unreachable)));
            }
        }
    }

    pub(super) fn send_to_stores(&mut self, input: impl Fn() -> store::Input) {
        (0..self.stores.len()).for_each(|worker| self.post(NodeInput::Store(worker, input())));
    }

    /// Splits a batch of commands by the worker that owns each range, and submits each part to that worker's store.
    pub(super) fn submit_to_stores(&mut self, source: BatchSource, requests: Vec<RangeRequest>, out: &mut Vec<Output>) {
        let from = match source {
            BatchSource::Router { .. } => self.me().0,
            BatchSource::Peer { node, .. } => node,
        };
        out.extend(of_coordinators(&requests).map(|request| Output::Received(from, request)));
        let mut parts: BTreeMap<usize, (Vec<BatchCommand>, Vec<RangeRequest>)> = BTreeMap::new();
        for (place, request) in requests.into_iter().enumerate() {
            let part = parts.entry(self.worker(request.range())).or_default();
            part.0.push(BatchCommand { index: place as u32, range: request.range(), write: request.write });
            part.1.push(request);
        }
        for (worker, (commands, requests)) in parts {
            let ticket = self.next_ticket();
            self.batches.insert(ticket, PendingBatch { source, left: commands.len(), commands });
            self.post(NodeInput::Store(worker, store::Input::Batch { ticket, from, requests }));
        }
    }

    /// The event that reports a store's reply for this range to the checkers.
    pub(super) fn reply_event(&self, range: RangeId, write: bool) -> Option<Output> {
        let chain = self.store_of(range).chain(range)?.clone();
        let heads = self.is_head_of(range);
        let anywhere = self.adopted.as_ref()?.published.dictionary.settings.read_any.is_some();
        Some(if write || heads || !anywhere { Output::Executed(range, chain) } else { Output::Read(range, chain) })
    }

    /// Whether this node is the range's head in the chain that its store has adopted.
    fn is_head_of(&self, range: RangeId) -> bool {
        self.store_of(range).chain(range).and_then(|chain| chain.head()).is_some_and(|head| head.node == self.me().0)
    }

    fn on_outcomes(&mut self, ticket: u64, from: u32, outcomes: Vec<Outcome>, out: &mut Vec<Output>) {
        let batch = self.batches.get_mut(&ticket).expect("outcomes belong to a batch, each to one command");
        batch.left = batch.left.checked_sub(outcomes.len()).expect("every command has one outcome");
        let source = batch.source;
        let commands: Vec<BatchCommand> = batch.commands[from as usize..][..outcomes.len()].to_vec();
        if batch.left == 0 {
            self.batches.remove(&ticket);
        }
        for (BatchCommand { index: place, range, write }, outcome) in commands.into_iter().zip(outcomes) {
            match &outcome {
                // A relocation says nothing about any key, so it needs no lease. But only a head knows that the write has not run.
                Outcome::Rejected(Rejection::Relocated) => {
                    assert!(self.is_head_of(range), "range {range}: a replica other than the head relocated a command");
                }
                // Capture the chain now, because the store may adopt another before the checkers see the reply.
                Outcome::Replied(_) | Outcome::Rejected(_) => out.extend(self.reply_event(range, write)),
                _ => {}
            }
            let outcomes = vec![outcome];
            match source {
                BatchSource::Router { ticket } => {
                    self.post(NodeInput::Router(router::Input::Outcomes { ticket, from: place, outcomes }));
                }
                BatchSource::Peer { connection, id, .. } => {
                    let carried = RelayMessage::Carried { id, from: place, outcomes };
                    out.push(Output::SendBack(connection, NodeMessage::Relay(carried)));
                }
            }
        }
    }
}
