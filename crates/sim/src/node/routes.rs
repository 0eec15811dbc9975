//! Routes each effect of a state machine to another one in the process, to a peer, or to the simulator. The production `actors` route
//! them the same way.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::worker::WorkerInput;
use super::{BatchCommand, BatchSource, MachineInput, Node, Out, PendingBatch};
use keyval_control::{election, heartbeat, joining, ownership};
use keyval_engine::commands::groups::is_relocated;
use keyval_machines::{router, store};
use keyval_messages::client::{Outcome, RelayMessage, Request};
use keyval_messages::cross_range::REQUEST_NAME;
use keyval_messages::events::Event;
use keyval_messages::forwarding::{BatchMessage, MemoryMessage};
use keyval_messages::heartbeat::FailureReason;
use keyval_messages::monitoring::MonitoringMessage;
use keyval_messages::peer::PeerMessage;
use keyval_types::{NodeId, RangeId};

/// The requests that belong to cross-range transactions, or to cross-range reads without locks.
fn of_coordinators(requests: &[Request]) -> impl Iterator<Item = Request> {
    let is_own = |name: &Bytes| name == REQUEST_NAME || name == "AGED";
    requests.iter().filter(move |request| request.words.first().is_some_and(is_own)).cloned()
}

impl Node {
    pub(super) fn route_joining(&mut self, effect: joining::Effect, out: &mut Vec<Out>) {
        match effect {
            joining::Effect::Ask(address) => out.push(Out::Ask(address)),
            joining::Effect::Found => out.push(Out::Found),
            joining::Effect::Joined { mesh, settings } => out.push(Out::Joined(mesh, settings)),
            joining::Effect::Note(text) => out.push(Out::Say(text)),
            joining::Effect::End(reason) => out.push(Out::End(reason)),
        }
    }

    pub(super) fn route_election(&mut self, effect: election::Effect, out: &mut Vec<Out>) {
        match effect {
            election::Effect::Persist(save) => out.push(Out::Persist(save)),
            election::Effect::Send { to, message } => self.send(to, PeerMessage::Election(message), out),
            election::Effect::Publish(published) => {
                self.published = Some(published.clone());
                out.push(Out::Published(published.clone()));
                self.post(MachineInput::Heartbeat(heartbeat::Input::Published(published)));
            }
            election::Effect::Proposed { request, outcome } => {
                self.post(MachineInput::Ownership(ownership::Input::Proposed { request, outcome }));
            }
            election::Effect::Confirmed { ask, term, version } => {
                self.post(MachineInput::Heartbeat(heartbeat::Input::Confirmed { ask, term, version }));
            }
            election::Effect::Again { ask } => {
                self.post(MachineInput::Heartbeat(heartbeat::Input::Again { ask }));
            }
            election::Effect::Note(event) => out.push(Out::Note(event)),
            election::Effect::SendObservations { .. } if self.setup.loses_observations => {}
            election::Effect::SendObservations { to, observations } => {
                self.send(to, PeerMessage::Monitoring(MonitoringMessage::Observed(observations)), out);
            }
            election::Effect::History { history, .. } => out.push(Out::History(history)),
            election::Effect::End(reason) | election::Effect::Removed(reason) => out.push(Out::End(reason)),
        }
    }

    pub(super) fn route_heartbeat(&mut self, effect: heartbeat::Effect, out: &mut Vec<Out>) {
        match effect {
            heartbeat::Effect::Send { to, message } => self.send(to, PeerMessage::Heartbeat(message), out),
            heartbeat::Effect::Confirm { ask } => {
                self.post(MachineInput::Election(election::Input::Confirm { ask }));
            }
            heartbeat::Effect::Adopt(adoption) => {
                self.send_to_stores(|| store::Input::Adopt(adoption.clone()));
                self.post(MachineInput::Door(router::Input::Adopt(adoption.clone())));
                self.post(MachineInput::Ownership(ownership::Input::Adopt(adoption)));
            }
            heartbeat::Effect::Leases(leases) => self.send_to_stores(|| store::Input::Leases(leases.clone())),
            heartbeat::Effect::Hears(nodes) => {
                self.post(MachineInput::Election(election::Input::Hears(nodes)));
            }
            heartbeat::Effect::Suspect { node, incarnation, evidence, gone, heard } => {
                self.post(MachineInput::Ownership(ownership::Input::Suspect {
                    node,
                    incarnation,
                    evidence,
                    gone,
                    heard,
                }));
            }
            heartbeat::Effect::Alive { node, incarnation, ailing } => {
                self.post(MachineInput::Ownership(ownership::Input::Alive { node, incarnation, ailing }));
            }
            heartbeat::Effect::Apart { by, about, lasting } => {
                self.post(MachineInput::Ownership(ownership::Input::Apart { by, about, lasting }));
            }
            heartbeat::Effect::Expired { node, incarnation, silent_for } => {
                self.post(MachineInput::Ownership(ownership::Input::Expired { node, incarnation, silent_for }));
            }
            heartbeat::Effect::Full(full) => self.send_to_stores(|| store::Input::Full(full.clone())),
            // The simulator ignores the progress of replica transfers. The end of a long one is also reported as an event.
            heartbeat::Effect::Progress(_) => {}
            heartbeat::Effect::Note(event) => self.observe(event, out),
        }
    }

    pub(super) fn route_ownership(&mut self, effect: ownership::Effect, out: &mut Vec<Out>) {
        match effect {
            ownership::Effect::Send { to, message } => self.send(to, PeerMessage::Ownership(message), out),
            ownership::Effect::Propose { request, command } => {
                out.push(Out::Proposed(command.clone()));
                self.post(MachineInput::Election(election::Input::Propose { request, command }));
            }
            ownership::Effect::TakeOver(version) => {
                self.post(MachineInput::Election(election::Input::TakeOver(version)));
            }
            ownership::Effect::StepDown { to } => self.post(MachineInput::Election(election::Input::StepDown { to })),
            ownership::Effect::Answer { connection, answer } => out.push(Out::JoinAnswer(connection, answer)),
            ownership::Effect::Ordered { id, result } => out.push(Out::Ordered(id, result)),
            ownership::Effect::Park { range, epoch } => {
                self.post(MachineInput::Store(self.worker(range), store::Input::Park { range, epoch }));
            }
            ownership::Effect::Vouch { id, ranges } => {
                self.send_to_stores(|| store::Input::Vouch { id, ranges: ranges.clone() });
            }
            ownership::Effect::Recollect { id, ranges } => {
                self.send_to_stores(|| store::Input::Recollect { id, ranges: ranges.clone() });
            }
            ownership::Effect::Count { asker, id, range, epoch, from } => {
                let input = store::Input::Count { asker, id, range, epoch, from };
                self.post(MachineInput::Store(self.worker(range), input));
            }
            ownership::Effect::Verified { id, result } => out.push(Out::Verified(id, result)),
            ownership::Effect::Moves { done, left } => {
                self.post(MachineInput::Heartbeat(heartbeat::Input::Moves { done, left }));
            }
            ownership::Effect::Note(event) => self.observe(event, out),
            ownership::Effect::BeginAgain(reason) => out.push(Out::BeginAgain(reason)),
        }
    }

    fn observe(&mut self, event: Event, out: &mut Vec<Out>) {
        out.push(Out::Note(event.clone()));
        if !self.setup.loses_observations {
            self.post(MachineInput::Election(election::Input::Observe(event)));
        }
    }

    pub(super) fn route_store(&mut self, worker: usize, effect: store::Effect, out: &mut Vec<Out>) {
        match effect {
            store::Effect::Outcomes { ticket, from, outcomes } if self.workers[worker].awaits(ticket) => {
                (from..)
                    .zip(outcomes)
                    .for_each(|(place, outcome)| self.on_direct_outcome((worker, ticket), place, outcome, out));
            }
            store::Effect::Outcomes { ticket, from, outcomes } => {
                self.on_outcomes(ticket, from, outcomes.into_vec(), out)
            }
            store::Effect::Send { to, frame } => self.send(to, PeerMessage::Chain(frame), out),
            store::Effect::CaughtUp { range, epoch, joiner, incarnation, bytes } => {
                let input = ownership::Input::CaughtUp { range, epoch, joiner, incarnation, bytes };
                self.post(MachineInput::Ownership(input));
            }
            store::Effect::Filled(level) => {
                let workers = self.stores.len();
                self.post(MachineInput::Heartbeat(heartbeat::Input::Filled { worker, workers, level }));
            }
            store::Effect::PinnedBytes(_) => {}
            store::Effect::Parked { range, epoch } => {
                self.post(MachineInput::Ownership(ownership::Input::Parked { range, epoch }));
            }
            store::Effect::Vouched { id, ranges } => {
                self.post(MachineInput::Ownership(ownership::Input::Vouched { id, ranges }));
            }
            store::Effect::Recollected { id, copies } => {
                self.post(MachineInput::Ownership(ownership::Input::Recollected { id, copies }));
            }
            store::Effect::Archive { number, records, .. } => out.push(Out::Archive(worker, number, records)),
            store::Effect::Announce(range, announcements) => {
                let chain = self.stores[worker].chain(range).cloned();
                out.extend(chain.map(|chain| Out::Announced(range, chain, announcements)));
            }
            store::Effect::Overdue(overdue) => self.post(MachineInput::Door(router::Input::Overdue(overdue))),
            store::Effect::Recall(ranges) => out.push(Out::Recall(worker, ranges)),
            store::Effect::Salvage(lookups) => out.push(Out::Salvage(worker, lookups)),
            store::Effect::Counted { asker, id, counted } => {
                self.post(MachineInput::Ownership(ownership::Input::Counted { asker, id, counted }));
            }
        }
    }

    pub(super) fn route_tail_replies(&mut self, worker: usize) {
        while let Some(from_tail) = self.stores[worker].take_tail_reply() {
            if from_tail.reply.is_some() {
                let progress = self.stores[worker].progress(from_tail.range).expect("a tail has a replica");
                self.answering_tails.push((from_tail.range, progress));
                self.routes.from_tails += 1;
            }
            self.post_to_worker(from_tail.worker, WorkerInput::FromTail(from_tail));
        }
    }

    pub(super) fn route_memory_messages(&mut self, worker: usize, out: &mut Vec<Out>) {
        while let Some((to, message)) = self.stores[worker].take_memory_message() {
            if to == self.me().0 {
                self.post_memory_message(to, &message);
            } else {
                out.push(Out::Send(to, PeerMessage::Batch(BatchMessage::Memory(message))));
            }
        }
    }

    pub(super) fn post_memory_message(&mut self, from: NodeId, message: &MemoryMessage) {
        for worker in message.recipients(self.stores.len()) {
            self.post_to_worker(worker, WorkerInput::Memory(from, message.clone()));
        }
    }

    pub(super) fn route_router(&mut self, worker: usize, effect: router::Effect, out: &mut Vec<Out>) {
        let workers = self.routers.len() as u64;
        let unique = |id: u64| id * workers + worker as u64;
        match effect {
            router::Effect::Local { ticket, requests } => {
                out.extend(of_coordinators(&requests).map(|request| Out::Requested(self.me().0, request)));
                self.submit_to_stores(BatchSource::Router { ticket: unique(ticket) }, requests, out);
            }
            router::Effect::Carry { to, id, requests } => {
                out.extend(of_coordinators(&requests).map(|request| Out::Requested(to, request)));
                self.send(to, PeerMessage::Relay(RelayMessage::Carry { id: unique(id), requests }), out);
            }
            router::Effect::Answer { ticket, place, reply } if self.workers[worker].sessions.contains_key(&ticket) => {
                self.post_to_worker(worker, WorkerInput::Answer(ticket, place, reply));
            }
            router::Effect::Answer { ticket, place, reply } => out.push(Out::Answer(ticket, place, reply)),
            router::Effect::Coordinated { .. } => {}
            router::Effect::CreateRange(range) => {
                self.post(MachineInput::Ownership(ownership::Input::CreateRange(range)));
            }
            router::Effect::Unreachable(peer) => {
                self.post(MachineInput::Heartbeat(heartbeat::Input::Unreachable(peer, FailureReason::Unreachable)));
            }
        }
    }

    pub(super) fn send_to_stores(&mut self, input: impl Fn() -> store::Input) {
        (0..self.stores.len()).for_each(|worker| self.post(MachineInput::Store(worker, input())));
    }

    /// Sends a message to a node. A message to this node itself bypasses the network.
    fn send(&mut self, to: NodeId, message: PeerMessage, out: &mut Vec<Out>) {
        let (me, incarnation) = self.me();
        if to != me {
            return out.push(Out::Send(to, message));
        }
        let mail = match message {
            PeerMessage::Election(message) => MachineInput::Election(election::Input::Peer { from: me, message }),
            PeerMessage::Heartbeat(message) => {
                MachineInput::Heartbeat(heartbeat::Input::Peer { from: me, incarnation, message })
            }
            PeerMessage::Ownership(message) => {
                MachineInput::Ownership(ownership::Input::Peer { from: me, incarnation, message })
            }
            PeerMessage::Monitoring(MonitoringMessage::Observed(observations)) => {
                MachineInput::Election(election::Input::Observed { from: me, observations })
            }
            PeerMessage::Chain(_)
            | PeerMessage::Relay(_)
            | PeerMessage::Batch(_)
            | PeerMessage::PubSub(_)
            | PeerMessage::Monitoring(_) => {
                panic!("{me:?} forwards to itself: {message:?}")
            }
        };
        self.post(mail);
    }

    /// Splits a batch of commands by the worker that owns each range, and submits each part to that worker's store.
    pub(super) fn submit_to_stores(&mut self, source: BatchSource, requests: Vec<Request>, out: &mut Vec<Out>) {
        let from = match source {
            BatchSource::Router { .. } => self.me().0,
            BatchSource::Peer { node, .. } => node,
        };
        out.extend(of_coordinators(&requests).map(|request| Out::Received(from, request)));
        let mut parts: BTreeMap<usize, (Vec<BatchCommand>, Vec<Request>)> = BTreeMap::new();
        for (place, request) in requests.into_iter().enumerate() {
            let part = parts.entry(self.worker(request.range)).or_default();
            part.0.push(BatchCommand { index: place as u32, range: request.range, write: request.write });
            part.1.push(request);
        }
        for (worker, (commands, requests)) in parts {
            let ticket = self.next_ticket();
            self.batches.insert(ticket, PendingBatch { source, left: commands.len(), commands });
            self.post(MachineInput::Store(worker, store::Input::Batch { ticket, from, requests }));
        }
    }

    /// The event that reports a store's reply for this range to the checkers.
    pub(super) fn reply_event(&self, range: RangeId, write: bool) -> Option<Out> {
        let chain = self.store_of(range).chain(range)?.clone();
        let heads = self.is_head_of(range);
        let anywhere = self.adopted.as_ref()?.published.dictionary.settings.read_any.is_some();
        Some(if write || heads || !anywhere { Out::Executed(range, chain) } else { Out::Read(range, chain) })
    }

    /// Whether this node is the range's head in the chain that its store has adopted.
    fn is_head_of(&self, range: RangeId) -> bool {
        self.store_of(range).chain(range).and_then(|chain| chain.head()).is_some_and(|head| head.node == self.me().0)
    }

    fn on_outcomes(&mut self, ticket: u64, from: u32, outcomes: Vec<Outcome>, out: &mut Vec<Out>) {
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
                Outcome::Replied(reply) if is_relocated(reply) => {
                    assert!(self.is_head_of(range), "range {range}: a replica other than the head relocated a command");
                }
                // Capture the chain now, because the store may adopt another before the checkers see the reply.
                Outcome::Replied(_) => out.extend(self.reply_event(range, write)),
                _ => {}
            }
            let outcomes = vec![outcome];
            match source {
                BatchSource::Router { ticket } => {
                    self.post(MachineInput::Door(router::Input::Outcomes { ticket, from: place, outcomes }));
                }
                BatchSource::Peer { connection, id, .. } => {
                    let carried = RelayMessage::Carried { id, from: place, outcomes };
                    out.push(Out::SendBack(connection, PeerMessage::Relay(carried)));
                }
            }
        }
    }
}
