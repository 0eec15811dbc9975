//! Avoids repeated `MOVED` replies on the cluster port while many ranges move.
//!
//! A client that gets `MOVED` reloads the slot map, and so learns of all other moved ranges too. Until it has had time to do that, its
//! commands for ranges that just left this node are forwarded, as on the client port. That costs one hop within the mesh instead of a
//! client round trip. Without it, about one command in a hundred is redirected during rebalancing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::dictionary::Dictionary;
use keyval_messages::ownership::Chain;
use keyval_types::{Incarnation, Instant, NodeId, RangeId};

/// How long a redirected client has to reload the slot map. Clients reload at most a few times a second.
const LEARNS: Duration = Duration::from_millis(250);

/// How long commands for a range are forwarded after its head has left this node. A client that sends one later has not reloaded its map.
const LATELY: Duration = Duration::from_secs(1);

/// The sessions that were recently redirected, and the ranges that recently left this node.
#[derive(Debug, Default)]
pub(super) struct Lessons {
    /// The sessions that got `MOVED` in the current window, which began at `since`. `previous` has those of the window before.
    told: BTreeSet<u64>,
    before: BTreeSet<u64>,
    since: Instant,
    /// The ranges that this node recently stopped heading, and when.
    left: Vec<(RangeId, Instant)>,
}

impl Lessons {
    /// Records the ranges that this incarnation heads in `known` but not in `dictionary`.
    pub fn follow(&mut self, now: Instant, known: &Dictionary, dictionary: &Dictionary, me: (NodeId, Incarnation)) {
        self.left.retain(|(_, at)| now.since(*at) < LATELY);
        let heads = |chain: &Arc<Chain>| chain.head().is_some_and(|head| (head.node, head.incarnation) == me);
        let headed = |range: RangeId| known.chains.get(range.0 as usize).is_some_and(heads);
        let gone = dictionary.news(Some(known)).filter(|(range, chain)| headed(*range) && !heads(chain));
        self.left.extend(gone.map(|(range, _)| (range, now)));
    }

    /// Whether to forward a session's command for a range that another node heads, rather than reply `MOVED`.
    pub fn spares(&self, now: Instant, session: u64, range: RangeId) -> bool {
        let is_told = (self.told.contains(&session) && now.since(self.since) < 2 * LEARNS)
            || (self.before.contains(&session) && now.since(self.since) < LEARNS);
        is_told && self.left.iter().any(|(gone, at)| *gone == range && now.since(*at) < LATELY)
    }

    /// Records that a session was sent `MOVED`.
    pub fn tell(&mut self, now: Instant, session: u64) {
        let span = now.since(self.since);
        if span >= LEARNS {
            self.before = std::mem::take(&mut self.told);
            self.since = now;
            if span >= 2 * LEARNS {
                self.before.clear();
            }
        }
        self.told.insert(session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_told_is_spared_until_it_had_time_to_look() {
        let at = |ms: u64| Instant(0) + Duration::from_millis(ms);
        let mut lessons = Lessons { left: vec![(RangeId(7), at(1_000))], ..Lessons::default() };
        assert!(!lessons.spares(at(1_000), 1, RangeId(7)), "nobody has told it yet");
        lessons.tell(at(1_000), 1);
        assert!(lessons.spares(at(1_249), 1, RangeId(7)));
        assert!(!lessons.spares(at(1_000), 2, RangeId(7)), "another one");
        assert!(!lessons.spares(at(1_000), 1, RangeId(8)), "a range that was never here");
        // Redirects of other sessions do not extend the first session's grace period.
        lessons.tell(at(1_260), 2);
        assert!(lessons.spares(at(1_260), 1, RangeId(7)));
        assert!(!lessons.spares(at(1_520), 1, RangeId(7)));
        lessons.tell(at(1_900), 3);
        assert!(!lessons.spares(at(1_900), 2, RangeId(7)) && lessons.spares(at(1_900), 3, RangeId(7)));
        assert!(!lessons.spares(at(2_000), 3, RangeId(7)), "that is long ago: it has not looked");
    }
}
