//! What this node's cluster port remembers of the latest changes to the dictionary.
//!
//! The primaries of a Valkey cluster have their own libraries and users, so a cluster client sends
//! each change to all of them. In a mesh the first one applies it for all. Each other primary then
//! *confirms* it once, with the reply that it would have given if it had been the first.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use keyval_dictionary::Dictionary;
use keyval_types::{Instant, NodeId, RangeId};

use crate::actors::runtime::sync::lock;

/// How much later than this node another may adopt a dictionary.
const ADOPTION_TIME: Duration = Duration::from_millis(200);

/// Changes through the client ports of other nodes are never confirmed, so they must not add up.
const MAX_UNCONFIRMED: usize = 10_000;

/// A change whose command has another reply when it is repeated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// A library was loaded or deleted.
    Library(String),
    DeletedUser(Bytes),
    /// The user's name, and the password's hash in hexadecimal.
    RemovedPassword(Bytes, String),
}

#[derive(Debug, Default)]
pub struct ClusterChanges {
    /// When this node last lost slots, and their ranges in order.
    lost: Mutex<(Instant, Vec<RangeId>)>,
    unconfirmed: Mutex<BTreeSet<Change>>,
}

impl ClusterChanges {
    pub fn record(&self, now: Instant, me: NodeId, before: &Dictionary, after: &Dictionary) {
        if before.slots_changed() != after.slots_changed() {
            let mut lost = before.ranges_of_primary(me);
            lost.retain(|range| after.primary_of(*range) != Some(me));
            if !lost.is_empty() {
                *lock(&self.lost) = (now, lost);
            }
        }
        let mut unconfirmed = lock(&self.unconfirmed);
        if before.scripts.revision != after.scripts.revision {
            let sha = |dictionary: &Dictionary, name| dictionary.scripts.libraries.get(name).map(|it| it.sha.clone());
            let names = before.scripts.libraries.keys().chain(after.scripts.libraries.keys());
            unconfirmed
                .extend(names.filter(|name| sha(before, *name) != sha(after, *name)).cloned().map(Change::Library));
        }
        if before.users.revision() != after.users.revision() {
            for (name, old) in before.users.all(None) {
                let Some(new) = after.users.get(&name, None) else {
                    unconfirmed.insert(Change::DeletedUser(name));
                    continue;
                };
                let removed = old.passwords().iter().filter(|hash| !new.passwords().contains(hash));
                unconfirmed.extend(removed.map(|hash| Change::RemovedPassword(name.clone(), hash.to_string())));
            }
        }
        while unconfirmed.len() > MAX_UNCONFIRMED {
            unconfirmed.pop_last();
        }
    }

    /// Whether the new primary of a range may not know yet that it has taken over from this node.
    pub fn has_just_lost(&self, range: RangeId, now: Instant) -> bool {
        let (at, ranges) = &*lock(&self.lost);
        now.since(*at) < ADOPTION_TIME && ranges.binary_search(&range).is_ok()
    }

    /// Returns whether the mesh has made this change, and this node has not replied to it before.
    pub fn confirm(&self, change: &Change) -> bool {
        lock(&self.unconfirmed).remove(change)
    }

    pub fn confirm_all_libraries(&self) {
        lock(&self.unconfirmed).retain(|change| !matches!(change, Change::Library(_)));
    }
}
