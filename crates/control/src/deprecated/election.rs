//! The released names, inputs and effects of the election.

use std::collections::BTreeSet;

use keyval_messages::election::{ElectionMessage, JournalWrite};
use keyval_messages::events::{Event, Observations};
use keyval_messages::ownership::Command;
use keyval_types::{FeatureLevel, Incarnation, NodeId, Version};
use keyval_wire::legacy;

use crate::dictionary::Dictionary;
use crate::election::{Input as CurrentInput, founding_save};

#[deprecated(note = "use `founding_save`")]
pub fn founding(dictionary: &Dictionary) -> JournalWrite {
    founding_save(dictionary)
}

/// The inputs of the `Election` state machine.
#[derive(Clone, Debug)]
pub enum Input {
    Timer,
    Peer { from: NodeId, message: ElectionMessage },
    Persisted(u64),
    DiskFailed(String),
    Propose { request: u64, command: Command },
    Confirm { ask: u64 },
    StepDown { to: Option<NodeId> },
    TakeOver(Version),
    Hears(BTreeSet<NodeId>),
    PortClosed(NodeId),
    TimeOut,
    PeerLevel { node: NodeId, incarnation: Incarnation, level: FeatureLevel },
    Observe(Event),
    Observed { from: NodeId, observations: Observations },
}

convert! { Input => CurrentInput:
    Timer {}, Peer { from, message }, Persisted(value), DiskFailed(value), Confirm { ask }, StepDown { to },
    TakeOver(value), Hears(value), PortClosed(value), TimeOut {}, PeerLevel { node, incarnation, level },
    Observe(value), Observed { from, observations };
    Input::Propose { request, command } => Self::Propose { request, proposal: legacy::control::decode_proposal(command) },
}
