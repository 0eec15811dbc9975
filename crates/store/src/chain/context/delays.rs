//! Remembers when the commands of each shard have recently waited, and for what, so that a slow
//! command can be explained afterwards. A short wait costs one comparison.

use std::collections::VecDeque;
use std::time::Duration;

use keyval_messages::node::traces::Phase;
use keyval_types::{Instant, ShardId};

/// Shorter delays are not remembered.
pub const MIN_DELAY: Duration = Duration::from_millis(2);

const MAX_DELAYS: usize = 256;

/// A delay extends one of this many earlier ones, if they overlap.
const MERGE_DEPTH: usize = 8;

/// A time during which some command of a shard waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delay {
    /// The shard's id.
    pub shard: ShardId,
    /// What it waited for.
    pub phase: Phase,
    /// When the command arrived.
    pub from: Instant,
    /// When the wait ended.
    pub until: Instant,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Delays {
    pub recent: VecDeque<Delay>,
    /// Whether the archive has caused the current step, and so whatever stops waiting in it.
    pub is_after_archive: bool,
}

impl Delays {
    #[inline]
    pub fn note(&mut self, shard: ShardId, phase: Phase, from: Instant, until: Instant) {
        if until >= from + MIN_DELAY {
            self.add(Delay { shard, phase: if self.is_after_archive { Phase::Archive } else { phase }, from, until });
        }
    }

    #[cold]
    fn add(&mut self, delay: Delay) {
        let overlaps =
            |old: &&mut Delay| (old.shard, old.phase) == (delay.shard, delay.phase) && old.until >= delay.from;
        if let Some(old) = self.recent.iter_mut().rev().take(MERGE_DEPTH).find(overlaps) {
            *old = Delay { from: old.from.min(delay.from), ..delay };
            return;
        }
        if self.recent.len() == MAX_DELAYS {
            self.recent.pop_front();
        }
        self.recent.push_back(delay);
    }
}
