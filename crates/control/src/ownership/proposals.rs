//! Allows one proposal of a kind in flight at a time, so that each is computed from the result of the previous one.

use std::time::Duration;

use crate::election::Proposed;
use keyval_messages::node::Proposal;
use keyval_messages::ownership::Applied;
use keyval_types::{Instant, Version};

use super::Effect;

/// Tracks the proposal in flight, and when the next may be made.
#[derive(Debug, Default)]
pub(super) struct ProposalSlot {
    /// The id and time of the proposal in flight.
    in_flight: Option<(u64, Instant)>,
    /// The dictionary version that the last proposal produced. The next proposal waits until this node has adopted it.
    pub wait_for: Version,
    /// The end of the back-off after a failed proposal.
    pub not_before: Instant,
}

impl ProposalSlot {
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_none()
    }

    pub fn is_free(&self, now: Instant, adopted: Version) -> bool {
        self.is_idle() && adopted >= self.wait_for && now >= self.not_before
    }

    pub fn propose(&mut self, now: Instant, last_id: &mut u64, proposal: Proposal, effects: &mut Vec<Effect>) {
        *last_id += 1;
        self.in_flight = Some((*last_id, now));
        effects.push(Effect::Propose { request: *last_id, proposal });
    }

    /// Handles the outcome of a proposal. Ignores proposals that this slot did not make.
    pub fn on_proposed(&mut self, now: Instant, request: u64, outcome: &Proposed, pause: Duration) {
        if self.in_flight.is_some_and(|(number, _)| number == request) {
            self.end(now, outcome, pause);
        }
    }

    /// Frees the slot. A rejected proposal or an unknown outcome starts a back-off, to avoid a busy loop.
    fn end(&mut self, now: Instant, outcome: &Proposed, pause: Duration) {
        self.in_flight = None;
        match outcome {
            Proposed::Applied(Applied::Changed(version)) => self.wait_for = *version,
            Proposed::Applied(Applied::Nothing(_)) | Proposed::Unknown | Proposed::NotCommander => {
                self.not_before = now + pause;
            }
        }
    }

    pub fn time_out(&mut self, now: Instant, timeout: Duration, pause: Duration) {
        if self.in_flight.is_some_and(|(_, since)| now.since(since) >= timeout) {
            self.end(now, &Proposed::Unknown, pause);
        }
    }
}
