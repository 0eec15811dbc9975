//! What is under way: commands, the batches they came in, the batches they left in, and the order of a session in a range.

use std::collections::{BTreeSet, hash_map};
use std::time::Duration;

use rustc_hash::FxHashMap;

use super::refusals::Why;
use super::resending::Resendable;
use super::{CARRY, CARRY_BYTES};
use keyval_messages::client::Request;
use keyval_types::{Incarnation, Instant, NodeId, RangeId};

/// Room for so many lines is kept when there is none.
const USUAL: usize = 4_096;

/// A command: in the order of coming in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Which {
    pub batch: u64,
    pub place: u32,
}

/// A head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// The stores of this node.
    Here,
    /// Another node, in the life that the dictionary lists.
    There(NodeId, Incarnation),
}

/// Where a command would go now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    To(Destination),
    /// Nobody who could answer is listed.
    Nobody,
}

/// What a session asked at once.
#[derive(Debug)]
pub(super) struct Batch {
    pub ticket: u64,
    pub session: u64,
    /// What is parked then is refused.
    pub end: Instant,
    pub passes_on: bool,
    pub commands: Vec<Entry>,
    pub open: u32,
    /// Set if the only command is a transaction that may be resent.
    pub resendable: Option<Box<Resendable>>,
}

/// One command of it.
#[derive(Debug)]
pub(super) struct Entry {
    /// None once it is answered.
    pub request: Option<Request>,
    /// Why it was parked last.
    pub why: Why,
}

impl Entry {
    pub fn new(request: Request) -> Self {
        Self { request: Some(request), why: Why::Moving }
    }
}

/// What left as one message.
#[derive(Debug)]
pub(super) struct Sent {
    pub to: Destination,
    pub at: Instant,
    /// The commands in it; none where the outcome has come or is not waited for any more.
    pub slots: Vec<Option<Which>>,
    pub open: u32,
}

/// What will leave as one message.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub id: u64,
    pub to: Destination,
    pub requests: Vec<Request>,
    pub slots: Vec<Which>,
    bytes: usize,
}

impl Outgoing {
    pub fn new(id: u64, to: Destination) -> Self {
        Self { id, to, requests: Vec::new(), slots: Vec::new(), bytes: 0 }
    }

    pub fn takes(&self, bytes: usize) -> bool {
        self.requests.len() < CARRY && self.bytes + bytes <= CARRY_BYTES
    }

    pub fn add(&mut self, which: Which, request: Request, bytes: usize) {
        self.slots.push(which);
        self.requests.push(request);
        self.bytes += bytes;
    }
}

/// What one session has under way for one range, and has to be carried out in its order.
#[derive(Debug, Default)]
pub(super) struct Line {
    /// How many of its commands were sent and are waited for.
    pub flying: u32,
    /// The one message in which all of those left.
    pub carry: u64,
    /// The command in that message may be resent, so no other joins it.
    pub is_exclusive: bool,
    /// In the order of coming in.
    pub parked: BTreeSet<Which>,
}

/// All lines, by range and session; none that is empty outlives a step.
///
/// Each command that is passed on begins one and ends it, so they lie in one table, which takes no memory for that. Nobody can go through
/// it, and so its order shows nowhere.
#[derive(Debug, Default)]
pub(super) struct Lines(FxHashMap<(RangeId, u64), Line>);

impl Lines {
    pub fn get(&self, range: RangeId, session: u64) -> Option<&Line> {
        self.0.get(&(range, session))
    }

    /// It is begun if there is none.
    pub fn of(&mut self, range: RangeId, session: u64) -> &mut Line {
        self.0.entry((range, session)).or_default()
    }

    /// Those of these end that have nothing under way.
    pub fn end(&mut self, lines: impl Iterator<Item = (RangeId, u64)>) {
        for line in lines {
            if let hash_map::Entry::Occupied(line) = self.0.entry(line)
                && line.get().flying == 0
                && line.get().parked.is_empty()
            {
                line.remove();
            }
        }
        if self.0.is_empty() {
            self.0.shrink_to(USUAL);
        }
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Where the commands of a range go, and how soon.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    /// By the dictionary adopted, once somebody has asked.
    pub route: Option<Route>,
    /// The head said no: it is not asked again before this instant, unless the chain changes.
    pub not_before: Option<Instant>,
    pub pause: Duration,
}

/// The way to another node.
#[derive(Debug, Default)]
pub(super) struct Path {
    /// Nothing is sent there before this instant.
    pub blocked: Option<Instant>,
    pub pause: Duration,
    /// Its link broke lately: until this instant clients are not sent there.
    pub unsettled: Option<Instant>,
    /// When the heartbeat machine was last told that it cannot be reached.
    pub told: Option<Instant>,
}

impl Path {
    pub fn is_blocked(&self) -> bool {
        self.blocked.is_some()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.blocked.into_iter().chain(self.unsettled).min()
    }
}
