//! Sends `KEYS` and `EXISTS` just as the groups change. They must find each untouched key exactly once.

use std::time::Duration;

use bytes::Bytes;
use keyval_messages::client::Reply;
use rand::Rng;

use crate::network::{Host, between};
use crate::world::{Event, RequestOutcome, Requester, World};

/// Long enough for the coordinator of a cross-range transaction to give up first.
const TIMEOUT: Duration = Duration::from_secs(12);

/// How many untouched keys an `EXISTS` names. These are two of each group, and few enough for nodes with narrow limits.
const PROBED_KEYS: usize = 8;

impl World {
    /// Asks a node whether untouched keys exist, unless such a request is in flight. If the node has not learned of a move, its
    /// coordinator looks for them where they were (guard K3 in docs/internals/protocol.md).
    pub(crate) fn probe_untouched(&mut self, at: Host) {
        let groups = &self.groups;
        if !groups.untouched.is_safe() || groups.is_in_doubt || groups.probe.is_some() {
            return;
        }
        let keys = groups.untouched.keys().take(PROBED_KEYS).map(Bytes::from);
        let command = std::iter::once(Bytes::from_static(b"EXISTS")).chain(keys).collect();
        self.groups.probe = Some(self.send_command(at, command, Requester::Nobody, TIMEOUT));
    }

    /// Handles the outcome of a request, if it is that of the `EXISTS` in flight.
    pub(in crate::world) fn on_probe_outcome(&mut self, id: u64, outcome: &RequestOutcome) {
        if self.groups.probe.take_if(|request| *request == id).is_some()
            && let RequestOutcome::Reply(Reply::Integer(found)) = outcome
            && *found != PROBED_KEYS as i64
        {
            let what = format!("EXISTS has found {found} of {PROBED_KEYS} untouched keys");
            self.checkers.violate(self.queue.now(), "untouched_keys", what);
        }
    }

    /// Sometimes schedules a `KEYS` for the move that has just been ordered.
    pub(super) fn schedule_listing(&mut self) {
        if self.groups.untouched.works && self.random.gen_ratio(1, 3) {
            let span = self.move_span();
            let delay = between(&mut self.random, (Duration::ZERO, span));
            self.later(delay, Event::ListKeys);
        }
    }

    pub(in crate::world) fn on_list_keys(&mut self) {
        let groups = &self.groups;
        if !groups.untouched.works || !groups.untouched.is_safe() || groups.is_in_doubt || groups.listing.is_some() {
            return;
        }
        let Some(at) = self.any_running_host() else { return };
        let command = vec!["KEYS".into(), "kept:*".into()];
        self.groups.listing = Some(self.send_command(at, command, Requester::Nobody, TIMEOUT));
    }

    /// Handles the outcome of a request, if it is that of the `KEYS` in flight.
    pub(in crate::world) fn on_listing_outcome(&mut self, id: u64, outcome: &RequestOutcome) {
        if self.groups.listing.take_if(|request| *request == id).is_none() {
            return;
        }
        let RequestOutcome::Reply(Reply::Array(keys) | Reply::Set(keys)) = outcome else { return };
        let count = |key: &str| keys.iter().filter(|it| matches!(it, Reply::Bulk(it) if it == key.as_bytes())).count();
        if let Some(key) = self.groups.untouched.keys().find(|key| count(key) != 1) {
            let what = format!("KEYS has returned {key} {} times", count(&key));
            self.checkers.violate(self.queue.now(), "listed_once", what);
        }
        self.groups.count("group_listings_checked");
    }
}
