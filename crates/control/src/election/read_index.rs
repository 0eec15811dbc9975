//! Batches requests to confirm leadership into ReadIndex rounds.
//!
//! A request is answered only by a round that starts after it, so all requests that arrive during a round share the next one. A round
//! sends a message to every node, so the minimum interval between rounds grows with the mesh, but the cost does not grow with the number
//! of requests. The interval is kept short, because a range may be blocked while its request waits.
//!
//! raft-rs silently drops rounds that get no quorum or outlive the leadership. Their requests are answered with `Again` here.

use std::mem;
use std::time::Duration;

use super::Effect;
use keyval_types::{Instant, Timing};

/// Each node in the mesh adds this much to the minimum interval between ReadIndex rounds. It is many times the cost of one
/// heartbeat and its response.
const INTERVAL_PER_NODE: Duration = Duration::from_micros(50);

/// The requests to confirm leadership during one term, batched into ReadIndex rounds (one heartbeat exchange with a quorum each).
#[derive(Default)]
pub(super) struct ReadIndexRounds {
    /// The id of the ReadIndex round in flight, or of the last one.
    number: u64,
    /// The request ids that the ReadIndex round in flight will answer. Empty if no round is in flight.
    current: Vec<u64>,
    /// The request ids that wait for the next ReadIndex round.
    waiting: Vec<u64>,
    /// When the latest ReadIndex round started.
    started_at: Option<Instant>,
    /// How many nodes a ReadIndex round sends a heartbeat to.
    nodes: u32,
    /// The read index, once a majority has responded. The requests are answered when the log is applied up to this index.
    read_index: Option<u64>,
}

impl ReadIndexRounds {
    /// Continues numbering ReadIndex rounds after `number`, so that this process never uses an id twice.
    pub(super) fn after(number: u64) -> Self {
        Self { number, ..Self::default() }
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn enqueue(&mut self, ask: u64) {
        self.waiting.push(ask);
    }

    /// Starts a ReadIndex round for the waiting requests if one is due, and returns its id as the context for raft-rs.
    pub(super) fn begin(&mut self, now: Instant, timing: &Timing, nodes: usize) -> Option<Vec<u8>> {
        self.nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
        if !self.current.is_empty() || self.waiting.is_empty() || self.next_start(timing).is_some_and(|due| now < due) {
            return None;
        }
        self.number += 1;
        self.current = mem::take(&mut self.waiting);
        self.started_at = Some(now);
        self.read_index = None;
        Some(self.number.to_be_bytes().to_vec())
    }

    /// Records that a majority has confirmed the ReadIndex round `context`. `index` was the commit index when that round started.
    pub(super) fn on_majority(&mut self, context: &[u8], index: u64) {
        if context == self.number.to_be_bytes() && !self.current.is_empty() {
            self.read_index = Some(index);
        }
    }

    /// Completes the confirmed ReadIndex round if the log is `applied` up to its read index, and returns the ids of its requests.
    pub(super) fn finish(&mut self, applied: u64) -> Vec<u64> {
        match self.read_index {
            Some(index) if index <= applied => {
                self.read_index = None;
                mem::take(&mut self.current)
            }
            _ => Vec::new(),
        }
    }

    /// Fails the requests of the ReadIndex round in flight if it has taken a whole failure timeout.
    pub(super) fn expire(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        if self.expires(timing).is_some_and(|due| now >= due) {
            self.read_index = None;
            effects.extend(mem::take(&mut self.current).into_iter().map(|ask| Effect::Again { ask }));
        }
    }

    /// Fails all requests, because this node is no longer the leader.
    pub(super) fn fail(self, effects: &mut Vec<Effect>) {
        effects.extend(self.current.into_iter().chain(self.waiting).map(|ask| Effect::Again { ask }));
    }

    /// When the ReadIndex round in flight times out, or else when the next one may start.
    pub(super) fn deadline(&self, timing: &Timing) -> Option<Instant> {
        if !self.current.is_empty() {
            return self.expires(timing);
        }
        if self.waiting.is_empty() { None } else { Some(self.next_start(timing).unwrap_or_default()) }
    }

    fn next_start(&self, timing: &Timing) -> Option<Instant> {
        self.started_at.map(|started_at| started_at + timing.heartbeat_interval() / 32 + INTERVAL_PER_NODE * self.nodes)
    }

    fn expires(&self, timing: &Timing) -> Option<Instant> {
        self.started_at.filter(|_| !self.current.is_empty()).map(|started_at| started_at + timing.failure_timeout)
    }
}
