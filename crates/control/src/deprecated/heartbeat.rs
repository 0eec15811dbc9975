//! The released names, inputs and effects of the heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyval_messages::events::Event;
use keyval_messages::heartbeat::{FailureReason, FullNodes, HeartbeatMessage, Progress};
use keyval_types::{Incarnation, Instant, NodeId, Term, Version};
use keyval_wire::legacy::control::{decode_liveness, decode_problems, encode_liveness, encode_problems};

use crate::election::Published;
use crate::heartbeat::{Adoption, Effect as CurrentEffect, Heartbeat, Input as CurrentInput, Leases};

/// The inputs of the `Heartbeat` state machine.
#[derive(Clone, Debug)]
pub enum Input {
    Timer,
    Peer { from: NodeId, incarnation: Incarnation, message: HeartbeatMessage },
    Published(Arc<Published>),
    LinkBroken(NodeId),
    PortClosed(NodeId),
    Unreachable(NodeId, FailureReason),
    Confirmed { ask: u64, term: Term, version: Version },
    Again { ask: u64 },
    Ailing(Vec<String>),
    Streamed(u64),
    Filled { worker: usize, workers: usize, level: u16 },
    Moves { done: u32, left: u32 },
}

convert! { Input => CurrentInput:
    Timer {}, Published(value), LinkBroken(value), PortClosed(value), Unreachable(node, why),
    Confirmed { ask, term, version }, Again { ask }, Streamed(value), Filled { worker, workers, level },
    Moves { done, left };
    Input::Peer { from, incarnation, message } => Self::Peer { from, incarnation, message: decode_liveness(message) },
    Input::Ailing(problems) => Self::Ailing(decode_problems(problems)),
}

/// What the `Heartbeat` state machine asks its actor to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    Send { to: NodeId, message: HeartbeatMessage },
    Confirm { ask: u64 },
    Adopt(Arc<Adoption>),
    Leases(Arc<Leases>),
    Hears(BTreeSet<NodeId>),
    Suspect { node: NodeId, incarnation: Incarnation, evidence: String, gone: bool, heard: bool },
    Alive { node: NodeId, incarnation: Incarnation, ailing: Vec<String> },
    Apart { by: NodeId, about: NodeId, lasting: bool },
    Expired { node: NodeId, incarnation: Incarnation, silent_for: Duration },
    Progress(Option<Progress>),
    Full(Arc<FullNodes>),
    Note(Event),
}

convert! { CurrentEffect => Effect:
    Confirm { ask }, Adopt(value), Leases(value), Hears(value), Suspect { node, incarnation, evidence, gone, heard },
    Apart { by, about, lasting }, Expired { node, incarnation, silent_for }, Progress(value), Full(value),
    Note(value);
    CurrentEffect::Forecast(_) => unreachable!("no released input has a forecast"),
    CurrentEffect::CheckData(_) | CurrentEffect::Doubts(..) | CurrentEffect::SlowPeers(_) => {
        unreachable!("no released call enables link checks")
    },
    CurrentEffect::ProbeDisk => unreachable!("no released input reports a slow sync"),
    CurrentEffect::Send { to, message } => Self::Send { to, message: encode_liveness(message) },
    CurrentEffect::Alive { node, incarnation, ailing } => {
        Self::Alive { node, incarnation, ailing: encode_problems(ailing) }
    },
}

impl Heartbeat {
    /// The current health problems of other nodes.
    pub fn peer_health_problems(&self, now: Instant) -> BTreeMap<NodeId, Vec<String>> {
        self.peer_problems(now).into_iter().map(|(node, problems)| (node, encode_problems(problems))).collect()
    }

    #[deprecated(note = "use `peer_health_problems`")]
    pub fn others_ailing(&self, now: Instant) -> BTreeMap<NodeId, Vec<String>> {
        self.peer_health_problems(now)
    }
}
