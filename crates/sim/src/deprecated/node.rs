//! The released inputs and effects of a simulated process, and the methods that use them.

use std::sync::Arc;

use keyval_control::deprecated::machine_io::{ElectionInput, HeartbeatInput, OwnershipInput, released_command};
use keyval_control::election::Published;
use keyval_control::history::History;
use keyval_control::joining;
use keyval_messages::archive::Record;
use keyval_messages::client::{Reply, Request};
use keyval_messages::election::{JournalWrite, Recovered};
use keyval_messages::events::Event;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::ownership::{Chain, Command, MeshSettings};
use keyval_messages::peer::{Lane, PeerMessage};
use keyval_messages::pubsub::Announcement;
use keyval_messages::status::Verification;
use keyval_store::deprecated::{router, store_io};
use keyval_store::store;
use keyval_types::{FeatureLevel, Incarnation, MeshId, NodeId, Now, RangeId};
use keyval_wire::legacy;

use crate::network::Host;
use crate::node::{CommanderDuties, MachineId, Node, NodeInput, Output, Setup};
use crate::world::World;

#[deprecated(note = "use `MachineInput`")]
pub use self::MachineInput as Mail;
#[deprecated(note = "use `MachineId`")]
pub use crate::node::MachineId as Room;

/// An input for one of the state machines of a simulated process.
#[derive(Clone, Debug)]
pub enum MachineInput {
    Joining(joining::Input),
    Election(ElectionInput),
    Heartbeat(HeartbeatInput),
    Ownership(OwnershipInput),
    Store(usize, store_io::Input),
    Door(router::Input),
}

/// An effect that leaves the process, or that the simulator observes.
#[derive(Debug)]
pub enum Out {
    Send(NodeId, PeerMessage),
    SendBack(u64, PeerMessage),
    Persist(JournalWrite),
    Archive(usize, u64, Vec<Record>),
    Recall(usize, Vec<RangeId>),
    Salvage(usize, Vec<store::Lookup>),
    Ask(String),
    Found,
    Joined(MeshId, MeshSettings),
    JoinAnswer(u64, JoinAnswer),
    Answer(u64, u32, Reply),
    Ordered(u64, Result<Vec<String>, String>),
    Verified(u64, Result<Verification, String>),
    Published(Arc<Published>),
    Proposed(Command),
    Requested(NodeId, Request),
    Received(NodeId, Request),
    Executed(RangeId, Arc<Chain>),
    Read(RangeId, Arc<Chain>),
    Announced(RangeId, Arc<Chain>, Vec<Announcement>),
    Note(Event),
    History(Arc<History>),
    Say(String),
    End(String),
    BeginAgain(String),
}

impl From<MachineInput> for NodeInput {
    #[allow(clippy::useless_conversion)]
    fn from(input: MachineInput) -> Self {
        match input {
            MachineInput::Joining(input) => Self::Joining(input),
            MachineInput::Election(input) => Self::Election(input.into()),
            MachineInput::Heartbeat(input) => Self::Heartbeat(input.into()),
            MachineInput::Ownership(input) => Self::Ownership(input.into()),
            MachineInput::Store(worker, input) => Self::Store(worker, input.into()),
            MachineInput::Door(input) => Self::Router(input.into()),
        }
    }
}

impl From<Output> for Out {
    fn from(output: Output) -> Self {
        match output {
            Output::Send(to, message) => Self::Send(to, legacy::encode(message)),
            Output::SendBack(to, message) => Self::SendBack(to, legacy::encode(message)),
            Output::Persist(first) => Self::Persist(first),
            Output::ProbeDisk => unreachable!("no released input reports a slow sync"),
            Output::Archive(first, second, third) => Self::Archive(first, second, third),
            Output::Recall(first, second) => Self::Recall(first, second),
            Output::Salvage(first, second) => Self::Salvage(first, second),
            Output::Ask(first) => Self::Ask(first),
            Output::Found => Self::Found,
            Output::Joined(first, second) => Self::Joined(first, second),
            Output::JoinAnswer(first, second) => Self::JoinAnswer(first, second),
            Output::Answer(ticket, place, response) => {
                Self::Answer(ticket, place, legacy::requests::encode_response(response))
            }
            Output::Ordered(first, second) => Self::Ordered(first, second),
            Output::Verified(first, second) => Self::Verified(first, second),
            Output::Published(first) => Self::Published(first),
            Output::Proposed(proposal) => Self::Proposed(released_command(proposal)),
            Output::Requested(to, request) => Self::Requested(to, legacy::requests::encode_request(request)),
            Output::Received(from, request) => Self::Received(from, legacy::requests::encode_request(request)),
            Output::Executed(first, second) => Self::Executed(first, second),
            Output::Read(first, second) => Self::Read(first, second),
            Output::Announced(first, second, third) => Self::Announced(first, second, third),
            Output::Note(first) => Self::Note(first),
            Output::History(first) => Self::History(first),
            Output::Say(first) => Self::Say(first),
            Output::End(first) => Self::End(first),
            Output::BeginAgain(first) => Self::BeginAgain(first),
        }
    }
}

/// Makes a call, and appends its effects in their released form.
fn converting<T>(out: &mut Vec<Out>, call: impl FnOnce(&mut Vec<Output>) -> T) -> T {
    let mut outputs = Vec::new();
    let result = call(&mut outputs);
    out.extend(outputs.into_iter().map(Out::from));
    result
}

impl Node {
    pub fn start(
        setup: Setup,
        known: Option<(MeshId, MeshSettings, Recovered)>,
        archived: &[RangeId],
        now: Now,
        out: &mut Vec<Out>,
    ) -> Self {
        converting(out, |out| {
            Self::start_at(FeatureLevel::HIGHEST, CommanderDuties::default(), setup, known, archived, now, out)
        })
    }

    pub fn handle(&mut self, mail: MachineInput, now: Now, out: &mut Vec<Out>) {
        converting(out, |out| self.take_input(mail.into(), now, out));
    }

    pub fn on_timer(&mut self, now: Now, out: &mut Vec<Out>) {
        converting(out, |out| self.fire_timers(now, out));
    }

    pub fn on_peer(
        &mut self,
        from: (NodeId, Incarnation),
        connection: u64,
        message: PeerMessage,
        now: Now,
        out: &mut Vec<Out>,
    ) {
        let Some(message) = legacy::decode(message) else { return };
        converting(out, |out| self.take_message(from, connection, message, now, out));
    }

    pub fn on_link(&mut self, peer: NodeId, lane: Lane, up: bool, now: Now, out: &mut Vec<Out>) {
        converting(out, |out| self.link_changed(peer, lane, up, now, out));
    }

    pub fn on_incoming_connection(&mut self, peer: NodeId, up: bool, now: Now, out: &mut Vec<Out>) {
        converting(out, |out| self.inbound_changed(peer, up, now, out));
    }

    pub fn unstall(&mut self, machine_id: MachineId, now: Now, out: &mut Vec<Out>) {
        converting(out, |out| self.resume(machine_id, now, out));
    }

    #[deprecated(note = "use `handle`")]
    pub fn hear(&mut self, mail: MachineInput, now: Now, out: &mut Vec<Out>) {
        self.handle(mail, now, out)
    }

    #[deprecated(note = "use `on_incoming_connection`")]
    pub fn on_call(&mut self, peer: NodeId, up: bool, now: Now, out: &mut Vec<Out>) {
        self.on_incoming_connection(peer, up, now, out)
    }

    #[deprecated(note = "use `describe_activity`")]
    pub fn doing(&self) -> String {
        self.describe_activity()
    }
}

impl World {
    pub fn deliver(&mut self, host: Host, mail: MachineInput) {
        self.deliver_input(host, mail.into());
    }
}
