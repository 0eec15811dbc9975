//! Queries on the global state of a run: which nodes run, what each knows, and which can answer for each range.

use std::collections::BTreeMap;

use super::shards::archived_shard;
use super::{HostState, World};
use crate::checker::{Fact, ReplicaView, View};
use crate::network::{Host, MAX_FRAMES};
use crate::node::Node;
use keyval_dictionary::Dictionary;
use keyval_engine::commands::cross_range::Garbage;
use keyval_engine::keyspace::{Amount, Keyspace, Ledger};
use keyval_messages::ownership::{Chain, MeshSettings};
use keyval_store::store::Progress;
use keyval_types::{FeatureLevel, NodeId, Now, RangeId, Term};

/// Identifies the node that currently acts as commander.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommanderInfo {
    /// The commander's host.
    pub host: Host,
    /// The commander's id.
    pub node: NodeId,
    /// The commander's term.
    pub term: Term,
}

impl World {
    /// Of the running nodes that believe they are the commander, the one with the highest term.
    pub fn commander(&self) -> Option<CommanderInfo> {
        self.hosts()
            .filter_map(|host| {
                let node = self.places[host.0].node.as_ref().filter(|_| self.places[host.0].runs())?;
                let published = node.published.as_ref().filter(|published| published.commanding)?;
                Some(CommanderInfo { host, node: node.me().0, term: published.term })
            })
            .max_by_key(|commander| commander.term)
    }

    /// The committed dictionary that a host's process last published.
    pub fn dictionary(&self, host: Host) -> Option<&Dictionary> {
        let node = self.places[host.0].node.as_ref()?;
        node.published.as_ref().map(|published| &*published.dictionary)
    }

    /// The settings of the newest dictionary, which an operator may have changed since the founding.
    pub(crate) fn current_settings(&self) -> &MeshSettings {
        self.newest_dictionary().map_or(&self.settings, |newest| &newest.settings)
    }

    /// The newest dictionary that any node has published.
    pub fn newest_dictionary(&self) -> Option<&Dictionary> {
        self.newest.as_ref().map(|newest| &*newest.dictionary)
    }

    /// The nodes that can answer for a range now. A paused process counts while the leases it holds are valid, since it could resume.
    pub fn active_heads(&self, range: RangeId) -> Vec<NodeId> {
        let can = |host: Host| {
            let node = self.places[host.0].node.as_ref()?;
            node.store_of(range).may_reply(range, self.read(host)).then_some(node.me().0)
        };
        self.hosts().filter_map(can).collect()
    }

    /// Whether every range has a running node that can answer for it.
    pub fn is_served(&self) -> bool {
        self.newest_dictionary().is_some_and(|newest| self.served() == newest.chains.len())
    }

    /// The number of ranges for which a running node can answer.
    pub fn served(&self) -> usize {
        let ranges = self.newest_dictionary().map_or(0, |newest| newest.chains.len());
        ranges - self.unserved().len()
    }

    /// The ranges for which no running node can answer.
    pub fn unserved(&self) -> Vec<RangeId> {
        let ranges = self.newest_dictionary().map_or(0, |newest| newest.chains.len() as u16);
        let answers = |host: Host, range: RangeId| {
            let place = &self.places[host.0];
            let node = place.node.as_ref().filter(|_| place.runs());
            node.is_some_and(|node| node.store_of(range).may_reply(range, self.read(host)))
        };
        (0..ranges).map(RangeId).filter(|range| !self.hosts().any(|host| answers(host, *range))).collect()
    }

    /// The number of voters that a mesh with this many drones and witnesses should have.
    pub fn expected_voters(&self, drones: usize, witnesses: usize) -> usize {
        seats_for(drones, witnesses, usize::from(self.settings.voters))
    }

    /// A snapshot of every process. It includes queue lengths if `counts` is set.
    pub fn views(&self, counts: bool) -> Vec<View> {
        self.hosts().filter_map(|host| self.view(host, counts)).collect()
    }

    fn view(&self, host: Host, counts: bool) -> Option<View> {
        let place = &self.places[host.0];
        let node: &Node = place.node.as_ref()?;
        let now = self.read(host);
        let ranges = node.published.as_ref().map_or(0, |it| it.dictionary.chains.len() as u16);
        let answers: Vec<RangeId> =
            (0..ranges).map(RangeId).filter(|range| node.store_of(*range).may_reply(*range, now)).collect();
        let mut queues = Vec::new();
        if counts {
            queues = node.queues(self.places.iter().map(|place| place.spec.workers).max().unwrap_or(1));
            queues.push(("writes waiting for the disk", place.disk.pending(), MAX_FRAMES));
        }
        let (id, life) = node.me();
        let reads = self.reads(node, &answers, now);
        Some(View {
            node: id,
            life,
            published: node.published.clone(),
            answers,
            reads,
            queues,
            copies: BTreeMap::new(),
        })
    }

    /// If replicas may serve reads: the ranges that a node can read now, as head or not, with the writes it has applied in each.
    fn reads(&self, node: &Node, heads: &[RangeId], now: Now) -> Vec<(RangeId, Progress)> {
        // After replica reads are switched off, a node that has not learnt of it may still serve them.
        let settings = self.current_settings();
        if settings.read_any.is_none() && settings.read_any_until.is_none() {
            return Vec::new();
        }
        let reads = node
            .stores()
            .iter()
            .flat_map(|store| store.ranges().filter(move |range| store.serves_replica_reads(*range, now)));
        let progress = |range: RangeId| Some((range, node.store_of(range).progress(range)?));
        heads.iter().copied().chain(reads).filter_map(progress).collect()
    }

    /// The state of a range's replica in every process.
    pub fn replicas(&self, range: RangeId) -> Vec<ReplicaView> {
        let nodes = self.places.iter().filter_map(|place| place.node.as_ref());
        let copied = |node: &Node| {
            let (id, life) = node.me();
            let progress = node.progress(range).map(|it| self.shards.in_merged_generation(range, it));
            ReplicaView { node: id, life, progress, digest: None }
        };
        nodes.map(copied).collect()
    }

    /// A snapshot of every process with the digest of each replica. This reads all keys, so it is expensive.
    pub fn views_with_digests(&self) -> Vec<View> {
        let mut views = self.views(true);
        let nodes = self.places.iter().filter_map(|place| place.node.as_ref());
        for (view, node) in views.iter_mut().zip(nodes) {
            for store in node.stores() {
                let held =
                    store.ranges().filter_map(|range| Some((range, store.progress(range)?, store.digest(range)?)));
                view.copies.extend(held.map(|(range, progress, digest)| (range, (progress, digest))));
            }
        }
        views
    }

    /// Shows the checkers what a host's archive would hold of the ranges that it serves, if it crashed now.
    pub(super) fn show_archive(&mut self, host: Host) {
        let (place, now) = (&self.places[host.0], self.queue.now());
        let Some((node, life)) = place.node.as_ref().map(Node::me) else { return };
        let (Some(owed), Some(newest)) = (place.archive_deadline(now), &self.newest) else { return };
        for (shard, chain) in newest.dictionary.shard_chains() {
            if chain.serving().any(|replica| (replica.node, replica.incarnation) == (node, life)) {
                let shard = newest.dictionary.shard_with(shard);
                let kept = archived_shard(place, shard.ranges());
                for range in shard.ranges().iter().copied() {
                    self.checkers.observe(now, &Fact::Archived { node, range, chain, kept, owed });
                }
            }
        }
    }

    /// Shows the checkers the data of every replica.
    pub(super) fn show_replicas(&mut self) {
        for place in &self.places {
            let Some(process) = &place.node else { continue };
            for (range, keyspace) in process.keyspaces() {
                let (node, archived) = (process.me().0, archived_equivalent(place, process, range));
                self.checkers.observe(self.queue.now(), &Fact::Replica { node, range, keyspace, archived });
            }
        }
    }

    /// Describes a serving replica that has elements of deleted collections, if there is one.
    pub(crate) fn orphans(&self) -> Option<String> {
        self.places.iter().find_map(|place| {
            let node = place.node.as_ref()?;
            // Receipts count as orphans, but stay while a node may ask for one.
            let keeps_receipts = self.newest_dictionary()?.feature_level() < FeatureLevel::NUMBERED_POPS;
            let most_kept = Amount { keys: if keeps_receipts { usize::MAX } else { 0 }, bytes: usize::MAX };
            let has_orphans = |keyspace: &Keyspace| {
                keyspace.orphan_count() > Garbage::of(keyspace, std::iter::empty()).sweep_receipts(most_kept).len()
            };
            let (range, keyspace) =
                node.keyspaces().find(|(range, keyspace)| has_orphans(keyspace) && serves(node, *range))?;
            Some(format!("{} has {} orphaned elements in range {range}", place.name, keyspace.orphan_count()))
        })
    }

    /// Describes a node that has locks or intents (prepared writes) of a cross-range transaction, if there is one.
    pub(crate) fn locks(&self) -> Option<String> {
        let has_locks = |node: &Node| node.stores().iter().any(|store| store.lock_holders() > 0);
        let replica = self.places.iter().find(|place| place.runs() && place.node.as_ref().is_some_and(has_locks));
        let stored = || [Ledger::Intents, Ledger::Locks].into_iter().find_map(|table| self.ledger_records(table));
        replica.map(|place| format!("{} holds the locks of a transaction", place.name)).or_else(stored)
    }

    /// Describes a serving replica that still stores transaction records (intents, locks or decisions) in `table`, if there is one.
    pub(crate) fn ledger_records(&self, table: Ledger) -> Option<String> {
        self.places.iter().find_map(|place| {
            let node = place.node.as_ref()?;
            let is_listed = |range| self.newest_chain(range).is_some_and(|chain| is_serving(node, chain));
            let (range, _) =
                node.keyspaces().find(|(range, keyspace)| keyspace.has_ledger(table) && is_listed(*range))?;
            Some(format!("{} has {table:?} in range {range}", place.name))
        })
    }

    /// The host on which a node runs or is paused.
    pub fn find_host(&self, node: NodeId) -> Option<Host> {
        self.hosts().find(|host| self.places[host.0].node.as_ref().is_some_and(|it| it.me().0 == node))
    }

    /// Runs the checks that apply only after a period without faults or writes.
    pub fn check_quiet(&mut self) {
        let views = self.views_with_digests();
        self.checkers.observe(self.queue.now(), &Fact::Quiet(&views));
        self.show_replicas();
    }
}

/// Whether a node is a serving replica of a range, in its own version of the chain.
fn serves(node: &Node, range: RangeId) -> bool {
    node.store_of(range).chain(range).is_some_and(|chain| is_serving(node, chain))
}

fn is_serving(node: &Node, chain: &Chain) -> bool {
    chain.serving().any(|replica| (replica.node, replica.incarnation) == node.me())
}

/// The archived copy of a range that the node serves, if it is complete and ends with the same write as the replica.
fn archived_equivalent<'a>(place: &'a HostState, node: &Node, range: RangeId) -> Option<&'a Keyspace> {
    let (archived, keyspace) = place.archive.copy(range)?;
    let progress = node.store_of(range).progress(range)?;
    let stamp = node.store_of(range).stamp_of(range)?;
    let is_same_write = (archived.generation, archived.applied) == (progress.generation, stamp);
    (archived.whole && is_same_write && serves(node, range)).then_some(keyspace)
}

/// The number of voters: an odd number, or two. Witnesses cannot be elected, so they must never form a majority on their own.
fn seats_for(drones: usize, witnesses: usize, at_most: usize) -> usize {
    let may_vote = |count: &usize| *count <= 2 || !count.is_multiple_of(2);
    let can_elect = |count: &usize| count.saturating_sub(drones) < count / 2 + 1;
    (1..=at_most.min(drones + witnesses)).rev().filter(may_vote).find(can_elect).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_voters_is_odd_and_witnesses_are_never_a_majority() {
        let seats = |drones, witnesses| seats_for(drones, witnesses, 5);
        assert_eq!([1, 2, 3, 4, 5, 9].map(|drones| seats(drones, 0)), [1, 2, 3, 3, 5, 5]);
        assert_eq!([seats(1, 1), seats(2, 1), seats(3, 1), seats(4, 1)], [2, 3, 3, 5]);
        assert_eq!([seats(1, 2), seats(2, 3), seats(3, 2), seats(3, 3)], [2, 3, 5, 5]);
        assert_eq!(seats(0, 3), 0, "witnesses cannot be elected");
    }
}
