//! The ages of commands that have stopped waiting for a lock without having run.
//!
//! Such a command comes back as the next one of its queue, and would starve if it were the youngest
//! each time (guard T2 in docs/internals/protocol.md).

use std::collections::{BTreeMap, BTreeSet};

use keyval_types::Instant;

use super::claims::Rank;
use crate::chain::execution::request::QueueId;

#[derive(Clone, Debug, Default)]
pub(super) struct KeptRanks {
    ranks: BTreeMap<QueueId, (Rank, Instant)>,
    /// When each rank is forgotten.
    ends: BTreeSet<(Instant, QueueId)>,
}

impl KeptRanks {
    pub fn get(&self, queue: QueueId) -> Option<Rank> {
        self.ranks.get(&queue).map(|(rank, _)| *rank)
    }

    pub fn keep(&mut self, queue: QueueId, rank: Rank, until: Instant) {
        self.remove(queue);
        self.ranks.insert(queue, (rank, until));
        self.ends.insert((until, queue));
    }

    /// Returns whether the queue had a rank.
    pub fn remove(&mut self, queue: QueueId) -> bool {
        self.ranks.remove(&queue).is_some_and(|(_, until)| self.ends.remove(&(until, queue)))
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.ends.first().map(|(until, _)| *until)
    }

    /// Forgets the ranks of commands that have not come back.
    pub fn expire(&mut self, now: Instant) {
        while let Some(&(_, queue)) = self.ends.first().filter(|(until, _)| *until <= now) {
            self.remove(queue);
        }
    }
}
