//! The released inputs and effects of the router, which hold requests and replies in the forms of feature level 9.

#![allow(deprecated, missing_docs)]

use std::sync::Arc;

use keyval_control::heartbeat::Adoption;
use keyval_messages::client::{Outcome, Reply, Request};
use keyval_messages::cross_range::{Overdue, Report};
use keyval_types::{NodeId, RangeId};
use keyval_wire::legacy::requests::{decode_outcome, decode_requests, encode_requests, encode_response};

use crate::large_transfers::LargeTransfers;
use crate::router;

keyval_control::released_machine!(router::Router, Input, Effect);

#[derive(Clone, Debug)]
pub enum Input {
    Timer,
    Adopt(Arc<Adoption>),
    Submit { ticket: u64, session: u64, requests: Vec<Request>, passes_on: bool, reads_here: bool },
    Outcomes { ticket: u64, from: u32, outcomes: Vec<Outcome> },
    Carried { peer: NodeId, id: u64, from: u32, outcomes: Vec<Outcome> },
    NotSent { peer: NodeId, id: u64 },
    LinkDown(NodeId),
    LinkUp(NodeId),
    LargeTransfers(Arc<LargeTransfers>),
    Withdraw(u64),
    Overdue(Overdue),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    Local { ticket: u64, requests: Vec<Request> },
    Carry { to: NodeId, id: u64, requests: Vec<Request> },
    Answer { ticket: u64, place: u32, reply: Reply },
    Unreachable(NodeId),
    CreateRange(RangeId),
    Coordinated { ticket: u64, place: u32, report: Report },
}

impl From<Input> for router::Input {
    fn from(value: Input) -> Self {
        match value {
            Input::Timer => Self::Timer,
            Input::Adopt(first) => Self::Adopt(first),
            Input::Submit { ticket, session, requests, passes_on, reads_here } => {
                Self::Submit { ticket, session, requests: decode_requests(requests), passes_on, reads_here }
            }
            Input::Outcomes { ticket, from, outcomes } => {
                Self::Outcomes { ticket, from, outcomes: outcomes.into_iter().map(decode_outcome).collect() }
            }
            Input::Carried { peer, id, from, outcomes } => {
                Self::Carried { peer, id, from, outcomes: outcomes.into_iter().map(decode_outcome).collect() }
            }
            Input::NotSent { peer, id } => Self::NotSent { peer, id },
            Input::LinkDown(first) => Self::LinkDown(first),
            Input::LinkUp(first) => Self::LinkUp(first),
            Input::LargeTransfers(first) => Self::LargeTransfers(first),
            Input::Withdraw(first) => Self::Withdraw(first),
            Input::Overdue(first) => Self::Overdue(first),
        }
    }
}

impl From<router::Effect> for Effect {
    fn from(value: router::Effect) -> Self {
        match value {
            router::Effect::Raw(_) => unreachable!("no released input has raw commands"),
            router::Effect::Local { ticket, requests } => Self::Local { ticket, requests: encode_requests(requests) },
            router::Effect::Carry { to, id, requests } => Self::Carry { to, id, requests: encode_requests(requests) },
            router::Effect::Answer { ticket, place, reply } => {
                Self::Answer { ticket, place, reply: encode_response(reply) }
            }
            router::Effect::Unreachable(first) => Self::Unreachable(first),
            router::Effect::CreateRange(first) => Self::CreateRange(first),
            router::Effect::Coordinated { ticket, place, report } => Self::Coordinated { ticket, place, report },
        }
    }
}
