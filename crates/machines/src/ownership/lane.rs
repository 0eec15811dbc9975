//! Proposals of one kind, one under way at a time: the next is derived from what the last one made.

use std::time::Duration;

use crate::election::Proposed;
use keyval_messages::ownership::{Applied, Command};
use keyval_types::{Instant, Version};

use super::Effect;

/// Whether the next may be made, and when.
#[derive(Debug, Default)]
pub(super) struct Lane {
    under_way: Option<(u64, Instant)>,
    /// What the last one made must be adopted before the next is derived.
    pub wait_for: Version,
    pub not_before: Instant,
}

impl Lane {
    pub fn is_idle(&self) -> bool {
        self.under_way.is_none()
    }

    pub fn is_free(&self, now: Instant, adopted: Version) -> bool {
        self.is_idle() && adopted >= self.wait_for && now >= self.not_before
    }

    pub fn propose(&mut self, now: Instant, numbers: &mut u64, command: Command, effects: &mut Vec<Effect>) {
        *numbers += 1;
        self.under_way = Some((*numbers, now));
        effects.push(Effect::Propose { request: *numbers, command });
    }

    /// What became of a proposal of this node, which may be that of another lane.
    pub fn on_proposed(&mut self, now: Instant, request: u64, outcome: &Proposed, pause: Duration) {
        if self.under_way.is_some_and(|(number, _)| number == request) {
            self.end(now, outcome, pause);
        }
    }

    /// Whatever was not to be, or is unknown, is derived anew after a pause, so that nothing spins.
    fn end(&mut self, now: Instant, outcome: &Proposed, pause: Duration) {
        self.under_way = None;
        match outcome {
            Proposed::Applied(Applied::Changed(version)) => self.wait_for = *version,
            Proposed::Applied(Applied::Nothing(_)) | Proposed::Unknown | Proposed::NotCommander => {
                self.not_before = now + pause;
            }
        }
    }

    pub fn give_up_late(&mut self, now: Instant, patience: Duration, pause: Duration) {
        if self.under_way.is_some_and(|(_, since)| now.since(since) >= patience) {
            self.end(now, &Proposed::Unknown, pause);
        }
    }
}
