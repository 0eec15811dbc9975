//! Decides what to post, by comparing the incidents with the receipts of earlier posts.
//!
//! No post is queued, so a node that has the receipts can continue where another has stopped.
//!
//! - The last post about an incident says whether it is over.
//! - An incident starts again if its cause returns, or if it turns out to have lost more.
//! - An incident that is dropped from the list has ended.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_dictionary::incidents::{Data, IncidentStatus, Kind, State};
use keyval_messages::node::report::Receipt;
use keyval_types::{Instant, Now};

/// The id of the outage that a node without a commander sees. Each node posts its own.
pub(super) const OUTAGE: u64 = 0;

/// An incident that has been over for this long is not posted any more.
const MAX_AGE_MS: u64 = 3_600_000;

/// Alertmanager drops an alert that is resolved before its group is next sent, which by default
/// takes up to five minutes. So an alert that must not be missed fires for this long.
pub(super) const HOLD_MS: u64 = 10 * 60_000;

/// Alertmanager resolves an alert that is not repeated, by default after five minutes.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// All heads have reported the keys of a flush after this time.
const FLUSH_COUNTED_MS: u64 = 4_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Started,
    Repeated,
    Ended,
}

#[derive(Debug)]
pub(super) struct Post {
    pub event: Event,
    pub incident: IncidentStatus,
}

pub(super) struct Outbox {
    is_for_alertmanager: bool,
    /// Until the mesh has receipts, starts and ends before this Unix time count as posted.
    since_ms: Option<u64>,
    /// The listed incidents, and the dropped ones whose end is still to be posted. By id, as are the other maps.
    incidents: BTreeMap<u64, IncidentStatus>,
    receipts: BTreeMap<u64, Receipt>,
    /// When this process last posted each incident.
    posted_at: BTreeMap<u64, Instant>,
}

impl Outbox {
    pub fn new(is_for_alertmanager: bool, since_ms: u64) -> Self {
        Self {
            is_for_alertmanager,
            since_ms: Some(since_ms),
            incidents: BTreeMap::new(),
            receipts: BTreeMap::new(),
            posted_at: BTreeMap::new(),
        }
    }

    /// Takes the current list of incidents.
    pub fn follow(&mut self, now: Now, incidents: Vec<IncidentStatus>) {
        let mut earlier = std::mem::take(&mut self.incidents);
        for incident in incidents {
            let is_new = earlier.remove(&incident.id).is_none();
            if let Some(since_ms) = self.since_ms.filter(|since_ms| is_new && incident.began_ms < *since_ms) {
                let has_ended = incident.ended_ms.is_some_and(|ended_ms| ended_ms < since_ms);
                self.receipts.insert(incident.id, receipt(&incident, has_ended, now));
            }
            self.incidents.insert(incident.id, incident);
        }
        for (id, dropped) in earlier {
            if self.receipts.get(&id).is_some_and(|receipt| !receipt.is_end) {
                let ended_ms = dropped.ended_ms.or(Some(now.wall_ms));
                self.incidents.insert(id, IncidentStatus { state: State::Closed, ended_ms, ..dropped });
            } else {
                self.receipts.remove(&id);
                self.posted_at.remove(&id);
            }
        }
    }

    /// From now on, an incident without a receipt is posted even if it seems older than this process.
    pub fn rely_on_receipts(&mut self) {
        self.since_ms = None;
    }

    /// Continues from the receipts that the mesh has recorded.
    pub fn adopt(&mut self, receipts: &BTreeMap<u64, Receipt>) {
        self.receipts.retain(|id, _| *id == OUTAGE);
        self.receipts.extend(receipts);
    }

    /// The receipts that another node would need.
    pub fn receipts_to_record(&self, now: Now) -> BTreeMap<u64, Receipt> {
        let mut receipts = self.receipts.clone();
        receipts.retain(|id, receipt| {
            let is_needed = |incident: &IncidentStatus| !receipt.is_end || !has_expired(incident, now);
            *id != OUTAGE && self.incidents.get(id).is_some_and(is_needed)
        });
        receipts
    }

    /// The next post of each incident that has one, the oldest incident first.
    pub fn due(&self, now: Now) -> impl Iterator<Item = Post> {
        self.incidents.values().filter_map(move |incident| {
            let event = self.next_event(incident, now)?;
            Some(Post { event, incident: incident.clone() })
        })
    }

    fn next_event(&self, incident: &IncidentStatus, now: Now) -> Option<Event> {
        if incident.flush.is_some() && now.wall_ms.abs_diff(incident.began_ms) < FLUSH_COUNTED_MS {
            return None;
        }
        let Some(receipt) = self.receipts.get(&incident.id) else {
            return (!has_expired(incident, now)).then_some(Event::Started);
        };
        if harm(incident) > receipt.harm {
            return Some(Event::Started);
        }
        if receipt.is_end {
            // The end of a change moves with its last step, and that of a failure only if it has returned.
            let has_returned = incident.kind == Kind::Failure && incident.ended_ms > Some(receipt.wall_ms);
            return (incident.ended_ms.is_none() || has_returned).then_some(Event::Started);
        }
        // The time counts from the post, which an outage of the receiver may have delayed.
        let is_held =
            self.is_for_alertmanager && must_be_seen(incident) && now.wall_ms.abs_diff(receipt.wall_ms) < HOLD_MS;
        if incident.ended_ms.is_some() && !is_held {
            return Some(Event::Ended);
        }
        let is_fresh = self.posted_at.get(&incident.id).is_some_and(|at| now.instant.since(*at) < REPEAT_INTERVAL);
        (self.is_for_alertmanager && !is_fresh).then_some(Event::Repeated)
    }

    /// Notes that a post needs no further attempt.
    pub fn settle(&mut self, post: &Post, now: Now) {
        self.posted_at.insert(post.incident.id, now.instant);
        if post.event != Event::Repeated {
            self.receipts.insert(post.incident.id, receipt(&post.incident, post.event == Event::Ended, now));
        }
    }
}

fn receipt(incident: &IncidentStatus, is_end: bool, now: Now) -> Receipt {
    let wall_ms = incident.ended_ms.filter(|_| is_end).unwrap_or(now.wall_ms);
    Receipt { is_end, wall_ms, harm: harm(incident) }
}

fn has_expired(incident: &IncidentStatus, now: Now) -> bool {
    incident.ended_ms.is_some_and(|ended_ms| now.wall_ms.saturating_sub(ended_ms) > MAX_AGE_MS)
}

/// Rises with each range that loses data, and when the keys of a flush of more than a few have doubled.
fn harm(incident: &IncidentStatus) -> u64 {
    let losses = incident.losses;
    match incident.flush {
        Some(flush) => u64::from(flush.keys.max(16).ilog2()),
        None => (losses.emptied + losses.from_older_copy + losses.from_archive) as u64,
    }
}

/// Whether an incident leaves something behind, so that it matters however brief it was.
fn must_be_seen(incident: &IncidentStatus) -> bool {
    matches!(incident.data, Data::Lost | Data::MaybeLost)
        || incident.flush.is_some()
        || incident.spread.is_some_and(|spread| spread.has_begun)
        || incident.problem.as_deref() == Some("backup-log-gap")
}

#[cfg(test)]
pub(super) mod tests {
    use keyval_dictionary::incidents::Losses;
    use serde_json::json;

    use super::Event::{Ended, Repeated, Started};
    use super::*;

    pub fn incident(id: u64, began_ms: u64, ended_ms: Option<u64>) -> IncidentStatus {
        let no_ranges = json!({"ranges": 0, "ms": 0});
        let fields = json!({
            "id": id, "kind": "failure", "state": "open", "title": "<n1> & n2 failed", "cause": "Cause.", "impact": "Impact.",
            "repair": "Repair.", "data": "intact", "data_text": "", "began_ms": began_ms, "ended_ms": ended_ms, "duration_ms": 0,
            "unserved": no_ranges, "under_replicated": no_ranges, "leaderless_ms": 0, "whole_mesh": false, "nodes": [],
            "losses": Losses::default(), "event_count": 1,
        });
        serde_json::from_value(fields).unwrap()
    }

    pub fn with_loss(incident: IncidentStatus) -> IncidentStatus {
        let losses = Losses { emptied: 3, ..Losses::default() };
        IncidentStatus { data: Data::Lost, data_text: "Loss.".into(), losses, ..incident }
    }

    fn at(second: u64) -> Now {
        Now { instant: Instant(0) + Duration::from_secs(second), wall_ms: second * 1000 }
    }

    /// Delivers all that is due.
    fn posts(outbox: &mut Outbox, second: u64, incidents: Vec<IncidentStatus>) -> Vec<(u64, Event)> {
        outbox.follow(at(second), incidents);
        let mut posts = Vec::new();
        loop {
            let Some(post) = outbox.due(at(second)).next() else { return posts };
            outbox.settle(&post, at(second));
            posts.push((post.incident.id, post.event));
        }
    }

    #[test]
    fn an_incident_that_starts_again_loses_data_or_disappears_is_posted() {
        let mut outbox = Outbox::new(false, 100);
        let mut posts_for = |incidents| posts(&mut outbox, 1, incidents);
        let old = incident(1, 10, Some(20));
        assert_eq!(posts_for(vec![old.clone(), incident(2, 110, Some(120))]), [(2, Started), (2, Ended)]);
        assert_eq!(posts_for(vec![old.clone(), incident(2, 110, Some(120))]), []);
        assert_eq!(posts_for(vec![old.clone(), incident(2, 110, Some(130))]), [(2, Started), (2, Ended)]);
        assert_eq!(posts_for(vec![old.clone(), incident(2, 110, None)]), [(2, Started)]);
        assert_eq!(posts_for(vec![old.clone(), incident(2, 110, None)]), []);
        assert_eq!(posts_for(vec![old.clone(), with_loss(incident(2, 110, None))]), [(2, Started)]);
        assert_eq!(posts_for(vec![old]), [(2, Ended)]);
    }

    #[test]
    fn a_receiver_that_was_down_gets_the_present_state_last() {
        for changes in 1..10 {
            let mut outbox = Outbox::new(false, 0);
            let list = |change: u64| vec![incident(7, 1, change.is_multiple_of(2).then_some(2))];
            (1..changes).for_each(|change| outbox.follow(at(0), list(change)));
            let expected: &[_] = if changes.is_multiple_of(2) { &[(7, Started), (7, Ended)] } else { &[(7, Started)] };
            assert_eq!(posts(&mut outbox, 0, list(changes)), expected);
        }
    }

    #[test]
    fn only_open_incidents_are_repeated_also_those_from_before_the_start() {
        let list = || vec![incident(1, 10, None), incident(2, 10, Some(20))];
        assert_eq!(posts(&mut Outbox::new(false, 100), 1, list()), []);
        assert_eq!(posts(&mut Outbox::new(true, 100), 1, list()), [(1, Repeated)]);
    }

    #[test]
    fn a_loss_fires_for_ten_minutes_from_its_delivery_across_a_change_of_the_commander() {
        let list = || vec![with_loss(incident(1, 1_000, Some(3_000)))];
        let mut first = Outbox::new(true, 0);
        assert_eq!(posts(&mut first, 900, list()), [(1, Started)]);
        assert_eq!(posts(&mut first, 959, list()), []);
        let mut second = Outbox::new(true, 1_000_000);
        second.rely_on_receipts();
        second.adopt(&first.receipts_to_record(at(959)));
        assert_eq!(posts(&mut second, 1_499, list()), [(1, Repeated)]);
        assert_eq!(posts(&mut second, 1_500, list()), [(1, Ended)]);
        assert_eq!(second.receipts_to_record(at(4_000)), BTreeMap::new());
        second.adopt(&BTreeMap::new());
        assert_eq!(posts(&mut second, 4_000, list()), []);
    }
}
