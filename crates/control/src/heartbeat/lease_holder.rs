//! Tracks this node's lease requests and the leases granted for them.
//!
//! A lease starts just *before* its request is sent, by this node's clock, and is shortened by the allowed clock drift (guard G13
//! in docs/internals/protocol.md). So however the network delays the request or the grant, the lease expires here before the grantor's
//! promise does.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Lease, Leases};
use keyval_dictionary::Dictionary;
use keyval_faults::planted::{self, Bug};
use keyval_messages::heartbeat::{Grant, LeaseRequestId};
use keyval_types::{Incarnation, Instant, NodeId, Timing, Version};

/// The most lease requests whose send times are remembered. Each heartbeat is a request, and the longest lease spans about twenty
/// heartbeats, plus a few unscheduled ones.
const MAX_REQUESTS: usize = 128;

/// The most leases kept per grantor. Older ones matter only while chains change with every heartbeat.
const MAX_LEASES: usize = 8;

/// How long a lease from another replica lasts: 0.9 failure timeouts. With the default clock drift it outlasts three lost
/// heartbeats, and the granting replica can still become head within one failure timeout of the holder's death.
pub(super) fn member_lease(timing: &Timing) -> Duration {
    timing.lease() - timing.heartbeat_interval() / 2
}

/// The send times of recent lease requests, and the leases that they obtained.
#[derive(Debug)]
pub(super) struct LeaseHolder {
    incarnation: Incarnation,
    last_request: u64,
    requests: BTreeMap<LeaseRequestId, Instant>,
    commander: Vec<Lease>,
    members: BTreeMap<NodeId, Vec<Lease>>,
    /// The send time of the newest lease request that a commander has granted. `replication.give_up` counts from here (guard G24).
    commander_contact: Option<Instant>,
    /// When this node stops serving by the previous lease terms, and the version that changed them. The commander may have given
    /// the node up by those terms, so they hold until it grants a lease at that version or a later one (guard G32).
    previous_fence: Option<(Instant, Version)>,
}

impl LeaseHolder {
    pub fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            last_request: 0,
            requests: BTreeMap::new(),
            commander: Vec::new(),
            members: BTreeMap::new(),
            commander_contact: None,
            previous_fence: None,
        }
    }

    /// Registers a lease request that is about to be sent.
    pub fn new_request(&mut self, now: Instant, timing: &Timing) -> LeaseRequestId {
        self.last_request += 1;
        let ask = LeaseRequestId { life: self.incarnation, number: self.last_request };
        // Forget requests older than the longest lease: a lease counts from its request, so theirs would be expired on arrival.
        let useless = now - timing.sole_lease();
        while self.requests.first_key_value().is_some_and(|(_, sent_at)| *sent_at < useless)
            || self.requests.len() >= MAX_REQUESTS
        {
            self.requests.pop_first();
        }
        self.requests.insert(ask, now);
        ask
    }

    /// Records the lease that a peer has granted. Returns false if the grant yields no lease, as when its request is unknown.
    pub fn on_grant(
        &mut self,
        now: Instant,
        grantor: (NodeId, Incarnation),
        grant: &Grant,
        dictionary: &Dictionary,
    ) -> bool {
        let Some(sent_at) = self.requests.get(&grant.ask).copied() else { return false };
        let timing = &dictionary.timing_of_grant(grant.version);
        let sent_at = if planted::is(Bug::LeaseFromArrival) { now } else { sent_at };
        let lease = |until| Lease { giver: grantor.1, version: grant.version, until };
        if grant.as_member {
            self.members
                .entry(grantor.0)
                .or_default()
                .push(lease(sent_at + timing.for_lease_holder(member_lease(timing))));
        }
        if grant.commanding.is_some() {
            let until = sent_at + timing.for_lease_holder(timing.sole_lease());
            // The stores get only the lease that lasts longest. One from before a shorter timeout must not hide the newest.
            if self.commander_contact <= Some(sent_at) {
                self.commander.iter_mut().for_each(|older| older.until = older.until.min(until));
            }
            self.commander.push(lease(until));
            self.previous_fence = self.previous_fence.filter(|(_, changed)| grant.version < *changed);
            self.commander_contact = self.commander_contact.max(Some(sent_at));
        }
        grant.as_member || grant.commanding.is_some()
    }

    /// Moves on from the dictionary `known` to one whose lease terms changed in version `changed`. Leases of later versions than
    /// `known` are dropped, because they were counted by terms that their grantors may not have had (guard G32).
    pub fn on_new_terms(&mut self, known: &Dictionary, changed: Version) {
        self.previous_fence = self.silent_after(known).map(|at| (at, changed));
        for leases in self.members.values_mut().chain([&mut self.commander]) {
            leases.retain(|lease| lease.version <= known.version);
        }
    }

    /// Prunes the leases and returns the rest, given the dictionary that this node has adopted.
    pub fn leases(&mut self, now: Instant, dictionary: &Dictionary) -> Leases {
        let adopted = dictionary.version;
        prune(&mut self.commander, now, adopted);
        self.members.retain(|_, leases| {
            prune(leases, now, adopted);
            !leases.is_empty()
        });
        Leases {
            // A lease granted at a version that is not adopted yet cannot be used, so the previous lease still applies.
            commander: self.commander.iter().filter(|lease| lease.version <= adopted).max_by_key(|l| l.until).copied(),
            members: self.members.clone(),
            silent_after: self.silent_after(dictionary),
        }
    }

    /// When this node must stop serving and granting leases unless the commander grants it a new lease (guard G24). None if
    /// `replication.give_up` sets no limit. Before the first grant from a commander, the instant is in the past.
    pub fn silent_after(&self, dictionary: &Dictionary) -> Option<Instant> {
        if let Some((at, _)) = self.previous_fence {
            return Some(at);
        }
        let span = dictionary.settings.timing.for_lease_holder(dictionary.fenced_after()?);
        Some(self.commander_contact.map_or(Instant(0), |contact| contact + span))
    }

    /// The send time of the newest lease request that a commander has granted, which proves contact with a commander at that time.
    pub fn commander_contact(&self) -> Option<Instant> {
        self.commander_contact
    }
}

/// Drops expired leases, and those that a later lease from the same node makes redundant. Sorts the rest by expiry.
fn prune(leases: &mut Vec<Lease>, now: Instant, adopted: Version) {
    leases.retain(|lease| now < lease.until);
    leases.sort_by_key(|lease| lease.until);
    let mut index = 0;
    while index < leases.len() {
        let covered = leases[index + 1..].iter().any(|other| covers(other, &leases[index], adopted));
        if covered {
            leases.remove(index);
        } else {
            index += 1;
        }
    }
    if leases.len() > MAX_LEASES {
        leases.drain(..leases.len() - MAX_LEASES);
    }
}

/// Whether lease `newer`, which expires no earlier, is valid for every range that `older` is valid for. A lease granted at a
/// dictionary version that this node has not adopted yet is unusable, so it replaces only leases of that same version.
fn covers(newer: &Lease, older: &Lease, adopted: Version) -> bool {
    newer.giver == older.giver
        && newer.version >= older.version
        && (newer.version <= adopted || newer.version == older.version)
}
