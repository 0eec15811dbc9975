//! The released names, inputs and effects of ownership.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use keyval_messages::chain::ReplicaDigest;
use keyval_messages::events::Event;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::ownership::{Command, NodeDescriptor, Order, OwnershipMessage};
use keyval_messages::status::Verification;
use keyval_types::{Epoch, Incarnation, MeshId, NodeId, RangeId, Stamp, Version};
use keyval_wire::legacy::control::{
    decode_for_commander, decode_order, decode_problems, encode_for_commander, encode_proposal,
};

use crate::election::Proposed;
use crate::heartbeat::Adoption;
use crate::ownership::{Effect as CurrentEffect, Input as CurrentInput, Ownership};

/// An input of the `Ownership` state machine.
#[derive(Clone, Debug)]
pub enum Input {
    Timer,
    Peer { from: NodeId, incarnation: Incarnation, message: OwnershipMessage },
    Adopt(Arc<Adoption>),
    Joining { connection: u64, candidate: NodeDescriptor },
    Suspect { node: NodeId, incarnation: Incarnation, evidence: String, gone: bool, heard: bool },
    Alive { node: NodeId, incarnation: Incarnation, ailing: Vec<String> },
    Expired { node: NodeId, incarnation: Incarnation, silent_for: Duration },
    Apart { by: NodeId, about: NodeId, lasting: bool },
    Proposed { request: u64, outcome: Proposed },
    Order { id: u64, order: Order },
    CaughtUp { range: RangeId, epoch: Epoch, joiner: NodeId, incarnation: Incarnation, bytes: u64 },
    Parked { range: RangeId, epoch: Epoch },
    Verify { id: u64, range: Option<RangeId> },
    Counted { asker: NodeId, id: u64, counted: ReplicaDigest },
    Recollected { id: u64, copies: Vec<(RangeId, Option<Stamp>)> },
    Vouched { id: u64, ranges: Vec<RangeId> },
    VerifyRanges { id: u64, ranges: Range<u16> },
    CreateRange(RangeId),
}

convert! { Input => CurrentInput:
    Timer {}, Adopt(value), Joining { connection, candidate }, Suspect { node, incarnation, evidence, gone, heard },
    Expired { node, incarnation, silent_for }, Apart { by, about, lasting },
    Proposed { request, outcome }, CaughtUp { range, epoch, joiner, incarnation, bytes }, Parked { range, epoch },
    Verify { id, range }, Counted { asker, id, counted }, Recollected { id, copies }, Vouched { id, ranges },
    VerifyRanges { id, ranges }, CreateRange(value);
    Input::Peer { from, incarnation, message: OwnershipMessage::Order { id, order } } => {
        Self::ForCommander { from, incarnation, message: decode_for_commander(id, order) }
    },
    Input::Peer { from, incarnation, message } => Self::Peer { from, incarnation, message },
    Input::Alive { node, incarnation, ailing } => Self::Alive { node, incarnation, ailing: decode_problems(ailing) },
    Input::Order { id, order } => Self::Order { id, order: decode_order(order) },
}

/// What the `Ownership` state machine asks its actor to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    Send { to: NodeId, message: OwnershipMessage },
    Propose { request: u64, command: Command },
    StepDown { to: Option<NodeId> },
    TakeOver(Version),
    Answer { connection: u64, answer: JoinAnswer },
    Ordered { id: u64, result: Result<Vec<String>, String> },
    Park { range: RangeId, epoch: Epoch },
    Vouch { id: u64, ranges: Vec<(RangeId, Epoch)> },
    Recollect { id: u64, ranges: Vec<(RangeId, Epoch)> },
    Count { asker: NodeId, id: u64, range: RangeId, epoch: Epoch, from: u64 },
    Verified { id: u64, result: Result<Verification, String> },
    Moves { done: u32, left: u32 },
    Note(Event),
    BeginAgain(String),
}

convert! { CurrentEffect => Effect:
    Send { to, message }, StepDown { to }, TakeOver(value), Answer { connection, answer }, Park { range, epoch },
    Vouch { id, ranges }, Recollect { id, ranges }, Count { asker, id, range, epoch, from }, Verified { id, result },
    Moves { done, left }, Note(value), BeginAgain(value);
    CurrentEffect::SendToCommander { to, message } => Self::Send { to, message: encode_for_commander(message) },
    CurrentEffect::Propose { request, proposal } => Self::Propose { request, command: encode_proposal(proposal) },
    CurrentEffect::Seal { .. } | CurrentEffect::SendShards { .. } => unreachable!("no released call enables regrouping"),
    CurrentEffect::Forecast(_) => unreachable!("no released input has a load"),
    CurrentEffect::Ordered { id, result } => Self::Ordered { id, result: result.map_err(|why| why.to_string()) },
}

impl Ownership {
    #[deprecated(note = "use `with_mesh`")]
    pub fn of_mesh(self, mesh: MeshId) -> Self {
        self.with_mesh(mesh)
    }

    #[deprecated(note = "use `with_move_budget`")]
    pub fn within(self, budget: Option<u64>) -> Self {
        self.with_move_budget(budget)
    }

    #[deprecated(note = "use `activity`")]
    pub fn doing(&self) -> Vec<String> {
        self.activity()
    }
}
