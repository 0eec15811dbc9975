//! What clients of the cluster door have yet to learn. One that is told `MOVED` reads the map anew, and so learns of all other
//! ranges that have gone as well: until it has, what it still sends here is passed on, as at the plain door, for that costs it one
//! hop within the mesh and not another journey of its own. While many ranges move, one command in a hundred would be sent back, else.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::dictionary::Dictionary;
use keyval_messages::ownership::Chain;
use keyval_types::{Incarnation, Instant, NodeId, RangeId};

/// How long a client that was told so has to read the map anew; clients do so a few times a second at most.
const LEARNS: Duration = Duration::from_millis(250);

/// How long after its head has left commands for a range are passed on. Whoever sends some here after that has not looked.
const LATELY: Duration = Duration::from_secs(1);

/// Who was told, and which ranges are gone.
#[derive(Debug, Default)]
pub(super) struct Lessons {
    /// Sessions that were told `MOVED` since then, and in the span before.
    told: BTreeSet<u64>,
    before: BTreeSet<u64>,
    since: Instant,
    /// Ranges that this node headed lately, and when they went.
    left: Vec<(RangeId, Instant)>,
}

impl Lessons {
    /// Takes note of ranges that this life of this node heads no more.
    pub fn follow(&mut self, now: Instant, known: &Dictionary, dictionary: &Dictionary, me: (NodeId, Incarnation)) {
        self.left.retain(|(_, at)| now.since(*at) < LATELY);
        let heads = |chain: &Arc<Chain>| chain.head().is_some_and(|head| (head.node, head.incarnation) == me);
        let headed = |range: RangeId| known.chains.get(range.0 as usize).is_some_and(heads);
        let gone = dictionary.news(Some(known)).filter(|(range, chain)| headed(*range) && !heads(chain));
        self.left.extend(gone.map(|(range, _)| (range, now)));
    }

    /// Whether a session's command for a range that another node heads is passed on rather than sent back.
    pub fn spares(&self, now: Instant, session: u64, range: RangeId) -> bool {
        let is_told = (self.told.contains(&session) && now.since(self.since) < 2 * LEARNS)
            || (self.before.contains(&session) && now.since(self.since) < LEARNS);
        is_told && self.left.iter().any(|(gone, at)| *gone == range && now.since(*at) < LATELY)
    }

    /// A session is told where a range has gone.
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
        // Others are told, and it is forgotten in time all the same.
        lessons.tell(at(1_260), 2);
        assert!(lessons.spares(at(1_260), 1, RangeId(7)));
        assert!(!lessons.spares(at(1_520), 1, RangeId(7)));
        lessons.tell(at(1_900), 3);
        assert!(!lessons.spares(at(1_900), 2, RangeId(7)) && lessons.spares(at(1_900), 3, RangeId(7)));
        assert!(!lessons.spares(at(2_000), 3, RangeId(7)), "that is long ago: it has not looked");
    }
}
