//! Decides what to post, so that the last post about an incident says whether it is over.
//!
//! An incident starts again if its cause returns soon after its end, and one that is dropped from the list has ended.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use keyval_control::incidents::{IncidentStatus, State};
use keyval_types::{Instant, Now};

/// The start or the end of an incident.
#[derive(Debug)]
pub(super) struct Post {
    pub queued_at: Instant,
    pub is_end: bool,
    pub incident: IncidentStatus,
}

pub(super) struct PostQueue {
    /// Starts and ends before this Unix time are not posted.
    since_ms: u64,
    /// The incidents of the previous list, by id.
    known: BTreeMap<u64, IncidentStatus>,
    /// In the order in which they are to be sent. An incident has at most a start and, behind it, an end.
    posts: VecDeque<Post>,
}

impl PostQueue {
    pub fn new(since_ms: u64) -> Self {
        Self { since_ms, known: BTreeMap::new(), posts: VecDeque::new() }
    }

    /// Takes the current list of incidents.
    pub fn follow(&mut self, now: Now, incidents: Vec<IncidentStatus>) {
        let mut earlier = std::mem::take(&mut self.known);
        for incident in incidents {
            let was_open = earlier.remove(&incident.id).map(|known| known.ended_ms.is_none());
            let is_open = incident.ended_ms.is_none();
            let starts = was_open.map_or(incident.began_ms >= self.since_ms, |was_open| !was_open && is_open);
            let ends = was_open.unwrap_or(incident.ended_ms >= Some(self.since_ms)) && !is_open;
            if starts {
                self.add(now.instant, false, &incident);
            }
            if ends {
                self.add(now.instant, true, &incident);
            }
            self.known.insert(incident.id, incident);
        }
        for gone in earlier.into_values().filter(|incident| incident.ended_ms.is_none()) {
            let ended = IncidentStatus { state: State::Closed, ended_ms: Some(now.wall_ms), ..gone };
            self.add(now.instant, true, &ended);
        }
    }

    /// Posts the start of every open incident again.
    pub fn repeat_open(&mut self, now: Instant) {
        let open: Vec<_> = self.known.values().filter(|incident| incident.ended_ms.is_none()).cloned().collect();
        open.iter().for_each(|incident| self.add(now, false, incident));
    }

    /// A start replaces all that waits of its incident, and an end replaces an earlier end.
    fn add(&mut self, queued_at: Instant, is_end: bool, incident: &IncidentStatus) {
        self.posts.retain(|post| post.incident.id != incident.id || is_end && !post.is_end);
        self.posts.push_back(Post { queued_at, is_end, incident: incident.clone() });
    }

    pub fn drop_older_than(&mut self, now: Instant, age: Duration) {
        self.posts.retain(|post| now.since(post.queued_at) < age);
    }

    pub fn first(&self) -> Option<&Post> {
        self.posts.front()
    }

    pub fn remove_first(&mut self) {
        self.posts.pop_front();
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;

    pub fn incident(id: u64, began_ms: u64, ended_ms: Option<u64>) -> IncidentStatus {
        let no_ranges = json!({"ranges": 0, "ms": 0});
        let fields = json!({
            "id": id, "kind": "failure", "state": "open", "title": "<n1> & n2 failed", "cause": "Cause.", "impact": "Impact.",
            "repair": "Repair.", "data": "intact", "data_text": "", "began_ms": began_ms, "ended_ms": ended_ms, "duration_ms": 0,
            "unserved": no_ranges, "under_replicated": no_ranges, "leaderless_ms": 0, "whole_mesh": false, "nodes": [],
            "losses": keyval_control::incidents::Losses::default(), "event_count": 1,
        });
        serde_json::from_value(fields).unwrap()
    }

    fn take(queue: &mut PostQueue) -> Vec<(u64, bool)> {
        queue.posts.drain(..).map(|post| (post.incident.id, post.is_end)).collect()
    }

    #[test]
    fn an_incident_that_starts_again_or_disappears_is_posted() {
        let mut queue = PostQueue::new(100);
        let mut posts_for = |incidents| {
            queue.follow(Now::default(), incidents);
            take(&mut queue)
        };
        let old = incident(1, 10, Some(20));
        assert_eq!(posts_for(vec![old.clone(), incident(2, 110, Some(120))]), [(2, false), (2, true)]);
        assert_eq!(posts_for(vec![old.clone(), incident(2, 110, Some(120))]), []);
        assert_eq!(posts_for(vec![old.clone(), incident(2, 110, None)]), [(2, false)]);
        assert_eq!(posts_for(vec![old.clone(), incident(2, 110, None)]), []);
        assert_eq!(posts_for(vec![old]), [(2, true)]);
    }

    #[test]
    fn a_receiver_that_was_down_gets_the_present_state_last() {
        for changes in 1..10 {
            let mut queue = PostQueue::new(0);
            for change in 1..=changes {
                queue.follow(Now::default(), vec![incident(7, 1, (change % 2 == 0).then_some(2))]);
            }
            let expected: &[_] = if changes % 2 == 0 { &[(7, false), (7, true)] } else { &[(7, false)] };
            assert_eq!(take(&mut queue), expected);
        }
    }

    #[test]
    fn only_open_incidents_are_repeated_also_those_from_before_the_start() {
        let mut queue = PostQueue::new(100);
        queue.follow(Now::default(), vec![incident(1, 10, None), incident(2, 10, Some(20))]);
        assert_eq!(take(&mut queue), []);
        queue.repeat_open(Instant(0));
        assert_eq!(take(&mut queue), [(1, false)]);
    }
}
