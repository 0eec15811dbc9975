//! Avoids repeated `MOVED` replies on the cluster port while many ranges move.
//!
//! A client that gets `MOVED` reloads the slot map, and so learns of all other moved ranges too. Until it has had time to do that, its
//! commands for ranges that just left this node are forwarded, as on the client port. That costs one hop within the mesh instead of a
//! client round trip. Without it, about one command in a hundred is redirected during rebalancing.
//!
//! Just after a head has changed, every client's commands are forwarded. The new head may not have adopted the dictionary yet, and
//! would send the client back. StackExchange.Redis fails a command that is redirected twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_messages::ownership::Chain;
use keyval_types::{Incarnation, Instant, NodeId, RangeId};

/// How long a redirected client has to reload the slot map. Clients reload at most a few times a second.
const RELOAD_TIME: Duration = Duration::from_millis(250);

/// How long commands for a range are forwarded after its head has left this node. A client that sends one later has not reloaded
/// its map.
const FORWARD_WINDOW: Duration = Duration::from_secs(1);

/// How much later than this node another may adopt a dictionary.
const ADOPTION_TIME: Duration = Duration::from_millis(200);

/// The sessions that were recently redirected, and the ranges that recently left this node.
#[derive(Debug, Default)]
pub(super) struct RecentRedirects {
    /// The sessions that got `MOVED` in the current window, which began at `since`. `previous` has those of the window before.
    current: BTreeSet<u64>,
    previous: BTreeSet<u64>,
    since: Instant,
    /// The ranges that this node recently stopped heading, and when.
    departed: Vec<(RangeId, Instant)>,
    /// When each range got another head, if that was recently.
    moved: BTreeMap<RangeId, Instant>,
}

impl RecentRedirects {
    /// Records the ranges that have another head in `dictionary` than in `known`.
    pub fn record_departures(
        &mut self,
        now: Instant,
        known: &Dictionary,
        dictionary: &Dictionary,
        me: (NodeId, Incarnation),
    ) {
        self.departed.retain(|(_, at)| now.since(*at) < FORWARD_WINDOW);
        let heads = |chain: &Arc<Chain>| chain.head().is_some_and(|head| (head.node, head.incarnation) == me);
        let headed = |range: RangeId| known.chains.get(range.0 as usize).is_some_and(heads);
        let gone = dictionary.changed_ranges(Some(known)).filter(|(range, chain)| headed(*range) && !heads(chain));
        self.departed.extend(gone.map(|(range, _)| (range, now)));
        self.moved.retain(|_, at| now.since(*at) < ADOPTION_TIME);
        let head_of = |chain: &Arc<Chain>| chain.head().map(|head| head.node);
        for (range, chain) in dictionary.changed_ranges(Some(known)) {
            if known.chains.get(usize::from(range.0)).is_some_and(|before| head_of(before) != head_of(chain)) {
                self.moved.insert(range, now);
            }
        }
    }

    /// Whether to forward a session's command for a range that another node heads, rather than reply `MOVED`.
    pub fn should_forward(&self, now: Instant, session: u64, range: RangeId) -> bool {
        if self.moved.get(&range).is_some_and(|at| now.since(*at) < ADOPTION_TIME) {
            return true;
        }
        let was_redirected = (self.current.contains(&session) && now.since(self.since) < 2 * RELOAD_TIME)
            || (self.previous.contains(&session) && now.since(self.since) < RELOAD_TIME);
        was_redirected && self.departed.iter().any(|(gone, at)| *gone == range && now.since(*at) < FORWARD_WINDOW)
    }

    /// Records that a session was sent `MOVED`.
    pub fn record_redirect(&mut self, now: Instant, session: u64) {
        let span = now.since(self.since);
        if span >= RELOAD_TIME {
            self.previous = std::mem::take(&mut self.current);
            self.since = now;
            if span >= 2 * RELOAD_TIME {
                self.previous.clear();
            }
        }
        self.current.insert(session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirected_session_is_forwarded_until_it_has_had_time_to_reload_its_map() {
        let at = |ms: u64| Instant(0) + Duration::from_millis(ms);
        let mut redirects = RecentRedirects { departed: vec![(RangeId(7), at(1_000))], ..RecentRedirects::default() };
        assert!(!redirects.should_forward(at(1_000), 1, RangeId(7)), "the session has not been redirected yet");
        redirects.record_redirect(at(1_000), 1);
        assert!(redirects.should_forward(at(1_249), 1, RangeId(7)));
        assert!(!redirects.should_forward(at(1_000), 2, RangeId(7)), "another session");
        assert!(!redirects.should_forward(at(1_000), 1, RangeId(8)), "a range that was never here");
        // Redirects of other sessions do not extend the first session's grace period.
        redirects.record_redirect(at(1_260), 2);
        assert!(redirects.should_forward(at(1_260), 1, RangeId(7)));
        assert!(!redirects.should_forward(at(1_520), 1, RangeId(7)));
        redirects.record_redirect(at(1_900), 3);
        assert!(
            !redirects.should_forward(at(1_900), 2, RangeId(7)) && redirects.should_forward(at(1_900), 3, RangeId(7))
        );
        assert!(!redirects.should_forward(at(2_000), 3, RangeId(7)), "the range left too long ago");
    }
}
