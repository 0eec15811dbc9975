//! Routes each effect of the control plane to a state machine in the process, to a peer, or to the simulator. The production `actors`
//! route them the same way.

use bytes::Bytes;
use keyval_control::{election, heartbeat, joining, ownership};
use keyval_messages::events::Event;
use keyval_messages::node::{ControlMessage, NodeMessage};
use keyval_store::{router, store};
use keyval_types::{Incarnation, NodeId};

use super::{Node, NodeInput, Output};

pub(crate) use keyval_messages::node::Proposal;

/// A data connection is silent once it has missed this many checks.
const SILENT_CHECKS: u32 = 2;

/// The input that delivers a message from a node.
pub(super) fn input_of((from, incarnation): (NodeId, Incarnation), message: ControlMessage) -> NodeInput {
    match message {
        ControlMessage::Election(message) => NodeInput::Election(election::Input::Peer { from, message }),
        ControlMessage::Heartbeat(message) => {
            NodeInput::Heartbeat(heartbeat::Input::Peer { from, incarnation, message })
        }
        ControlMessage::Ownership(message) => {
            NodeInput::Ownership(ownership::Input::Peer { from, incarnation, message })
        }
        ControlMessage::Commander(message) => {
            NodeInput::Ownership(ownership::Input::ForCommander { from, incarnation, message })
        }
        ControlMessage::Shards(message) => {
            NodeInput::Ownership(ownership::Input::Shards { from, incarnation, message })
        }
        ControlMessage::Observed(observations) => NodeInput::Election(election::Input::Observed { from, observations }),
    }
}

impl Node {
    pub(super) fn route_joining(&mut self, effect: joining::Effect, out: &mut Vec<Output>) {
        match effect {
            joining::Effect::Ask(address) => out.push(Output::Ask(address)),
            joining::Effect::Found => out.push(Output::Found),
            joining::Effect::Joined { mesh, settings } => out.push(Output::Joined(mesh, settings)),
            joining::Effect::Note(text) => out.push(Output::Say(text)),
            joining::Effect::End(reason) => out.push(Output::End(reason)),
        }
    }

    pub(super) fn route_election(&mut self, effect: election::Effect, out: &mut Vec<Output>) {
        match effect {
            election::Effect::Persist(save) => out.push(Output::Persist(save)),
            election::Effect::Send { to, message } => self.send(to, ControlMessage::Election(message), out),
            election::Effect::Publish(published) => {
                self.published = Some(published.clone());
                out.push(Output::Published(published.clone()));
                self.post(NodeInput::Heartbeat(heartbeat::Input::Published(published)));
            }
            election::Effect::Proposed { request, outcome } => {
                self.post(NodeInput::Ownership(ownership::Input::Proposed { request, outcome }));
            }
            election::Effect::Confirmed { ask, term, version } => {
                self.post(NodeInput::Heartbeat(heartbeat::Input::Confirmed { ask, term, version }));
            }
            election::Effect::Again { ask } => {
                self.post(NodeInput::Heartbeat(heartbeat::Input::Again { ask }));
            }
            election::Effect::Note(event) => out.push(Output::Note(event)),
            election::Effect::SendObservations { .. } if self.setup.loses_observations => {}
            election::Effect::SendObservations { to, observations } => {
                self.send(to, ControlMessage::Observed(observations), out);
            }
            election::Effect::History { history, .. } => out.push(Output::History(history)),
            election::Effect::End(reason) | election::Effect::Removed(reason) => out.push(Output::End(reason)),
        }
    }

    pub(super) fn route_heartbeat(&mut self, effect: heartbeat::Effect, out: &mut Vec<Output>) {
        match effect {
            heartbeat::Effect::Send { to, message } => self.send(to, ControlMessage::Heartbeat(message), out),
            heartbeat::Effect::Confirm { ask } => {
                self.post(NodeInput::Election(election::Input::Confirm { ask }));
            }
            heartbeat::Effect::Adopt(adoption) => {
                self.send_to_stores(|| store::Input::Adopt(adoption.clone()));
                self.post(NodeInput::Router(router::Input::Adopt(adoption.clone())));
                self.post(NodeInput::Ownership(ownership::Input::Adopt(adoption)));
            }
            heartbeat::Effect::Leases(leases) => self.send_to_stores(|| store::Input::Leases(leases.clone())),
            heartbeat::Effect::Hears(nodes) => {
                self.post(NodeInput::Election(election::Input::Hears(nodes)));
            }
            heartbeat::Effect::Suspect { node, incarnation, evidence, gone, heard } => {
                self.post(NodeInput::Ownership(ownership::Input::Suspect { node, incarnation, evidence, gone, heard }));
            }
            heartbeat::Effect::Alive { node, incarnation, ailing } => {
                self.post(NodeInput::Ownership(ownership::Input::Alive { node, incarnation, ailing }));
            }
            heartbeat::Effect::Apart { by, about, lasting } => {
                self.post(NodeInput::Ownership(ownership::Input::Apart { by, about, lasting }));
            }
            heartbeat::Effect::Expired { node, incarnation, silent_for } => {
                self.post(NodeInput::Ownership(ownership::Input::Expired { node, incarnation, silent_for }));
            }
            heartbeat::Effect::Full(full) => self.send_to_stores(|| store::Input::Full(full.clone())),
            // The simulator ignores the progress of replica transfers. The end of a long one is also reported as an event.
            heartbeat::Effect::Progress(_) => {}
            heartbeat::Effect::Forecast(forecast) => self.forecast = forecast,
            heartbeat::Effect::CheckData(peers) => self.check_data(peers, out),
            heartbeat::Effect::Doubts(node, peers) => {
                self.post(NodeInput::Ownership(ownership::Input::Doubts(node, peers)));
            }
            heartbeat::Effect::ProbeDisk => out.push(Output::ProbeDisk),
            heartbeat::Effect::SlowPeers(peers) => self.send_to_stores(|| store::Input::SlowPeers(peers.clone())),
            heartbeat::Effect::Note(event) => self.observe(event, out),
        }
    }

    pub(crate) fn on_keepalive(&mut self, from: NodeId) {
        self.checks_without_data.insert(from, 0);
    }

    fn check_data(&mut self, mut peers: Vec<NodeId>, out: &mut Vec<Output>) {
        out.extend(peers.iter().map(|peer| Output::Send(*peer, NodeMessage::KeepAlive(Bytes::new()))));
        self.checks_without_data.values_mut().for_each(|checks| *checks += 1);
        peers.retain(|peer| self.checks_without_data.get(peer).is_none_or(|checks| *checks > SILENT_CHECKS));
        self.post(NodeInput::Heartbeat(heartbeat::Input::DataChecked {
            silent: peers,
            used: Vec::new(),
            is_overloaded: false,
        }));
    }

    pub(super) fn route_ownership(&mut self, effect: ownership::Effect, out: &mut Vec<Output>) {
        match effect {
            ownership::Effect::Send { to, message } => self.send(to, ControlMessage::Ownership(message), out),
            ownership::Effect::SendToCommander { to, message } => {
                self.send(to, ControlMessage::Commander(message), out)
            }
            ownership::Effect::Propose { request, proposal } => {
                out.push(Output::Proposed(proposal.clone()));
                self.post(NodeInput::Election(election::Input::Propose { request, proposal }));
            }
            ownership::Effect::TakeOver(version) => {
                self.post(NodeInput::Election(election::Input::TakeOver(version)));
            }
            ownership::Effect::StepDown { to } => self.post(NodeInput::Election(election::Input::StepDown { to })),
            ownership::Effect::Answer { connection, answer } => out.push(Output::JoinAnswer(connection, answer)),
            ownership::Effect::Ordered { id, result } => {
                out.push(Output::Ordered(id, result.map_err(|why| why.to_string())))
            }
            ownership::Effect::Park { range, epoch } => {
                self.post(NodeInput::Store(self.worker(range), store::Input::Park { range, epoch }));
            }
            ownership::Effect::Seal { shard, epoch } => {
                self.post(NodeInput::Store(self.worker(shard), store::Input::Seal { shard, epoch }));
            }
            ownership::Effect::SendShards { to, message } => self.send(to, ControlMessage::Shards(message), out),
            ownership::Effect::Vouch { id, ranges } => {
                self.send_to_stores(|| store::Input::Vouch { id, ranges: ranges.clone() });
            }
            ownership::Effect::Recollect { id, ranges } => {
                self.send_to_stores(|| store::Input::Recollect { id, ranges: ranges.clone() });
            }
            ownership::Effect::Count { asker, id, range, epoch, from } => {
                let input = store::Input::Count { asker, id, range, epoch, from };
                self.post(NodeInput::Store(self.worker(range), input));
            }
            ownership::Effect::Verified { id, result } => out.push(Output::Verified(id, result)),
            ownership::Effect::Moves { done, left } => {
                self.post(NodeInput::Heartbeat(heartbeat::Input::Moves { done, left }));
            }
            ownership::Effect::Forecast(forecast) => {
                self.post(NodeInput::Heartbeat(heartbeat::Input::Forecast(forecast)))
            }
            ownership::Effect::Note(event) => self.observe(event, out),
            ownership::Effect::BeginAgain(reason) => out.push(Output::BeginAgain(reason)),
        }
    }

    fn observe(&mut self, event: Event, out: &mut Vec<Output>) {
        out.push(Output::Note(event.clone()));
        if !self.setup.loses_observations {
            self.post(NodeInput::Election(election::Input::Observe(event)));
        }
    }

    /// Orders the changes of key groups that a worker's coordinator asks for.
    pub(super) fn order_group_changes(&mut self, worker: usize) {
        for change in self.routers[worker].take_group_changes() {
            // No request of the simulation has such an id, so the result is ignored.
            let id = u64::MAX - self.next_ticket();
            self.post(NodeInput::Ownership(ownership::Input::Order { id, order: change.to_order() }));
        }
    }

    /// Sends a message to a node. A message to this node itself bypasses the network.
    fn send(&mut self, to: NodeId, message: ControlMessage, out: &mut Vec<Output>) {
        if to == self.me().0 {
            self.post(input_of(self.me(), message))
        } else {
            out.push(Output::Send(to, message.into()))
        }
    }
}
