//! What can be seen of the world from outside: who runs, what each knows, who can answer for what.

use std::collections::BTreeMap;

use super::{Place, World};
use crate::checker::{Copied, Fact, View};
use crate::network::{FRAMES, Host};
use crate::node::Node;
use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_machines::dictionary::Dictionary;
use keyval_machines::store::Progress;
use keyval_messages::ownership::Chain;
use keyval_types::{NodeId, Now, RangeId, Term};

/// Who commands, as seen from outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Where.
    pub host: Host,
    /// Who.
    pub node: NodeId,
    /// In which term.
    pub term: Term,
}

impl World {
    /// The running node that commands, in the highest term in which one does.
    pub fn commander(&self) -> Option<Standing> {
        self.hosts()
            .filter_map(|host| {
                let node = self.places[host.0].node.as_ref().filter(|_| self.places[host.0].runs())?;
                let published = node.published.as_ref().filter(|published| published.commanding)?;
                Some(Standing { host, node: node.me().0, term: published.term })
            })
            .max_by_key(|standing| standing.term)
    }

    /// What a node knows to be agreed.
    pub fn dictionary(&self, host: Host) -> Option<&Dictionary> {
        let node = self.places[host.0].node.as_ref()?;
        node.published.as_ref().map(|published| &*published.dictionary)
    }

    /// The newest dictionary that anybody knows.
    pub fn newest_dictionary(&self) -> Option<&Dictionary> {
        self.newest.as_ref().map(|newest| &*newest.dictionary)
    }

    /// Whoever can answer for a range at this instant; a paused process can, once it runs on before its lease has ended.
    pub fn answerers(&self, range: RangeId) -> Vec<NodeId> {
        let can = |host: Host| {
            let node = self.places[host.0].node.as_ref()?;
            node.store_of(range).answers(range, self.read(host)).then_some(node.me().0)
        };
        self.hosts().filter_map(can).collect()
    }

    /// Whether each range has somebody who can answer and runs.
    pub fn is_served(&self) -> bool {
        self.newest_dictionary().is_some_and(|newest| self.served() == newest.chains.len())
    }

    /// How many ranges have somebody who can answer and runs.
    pub fn served(&self) -> usize {
        let ranges = self.newest_dictionary().map_or(0, |newest| newest.chains.len());
        ranges - self.unserved().len()
    }

    /// The ranges for which nobody who runs can answer.
    pub fn unserved(&self) -> Vec<RangeId> {
        let ranges = self.newest_dictionary().map_or(0, |newest| newest.chains.len() as u16);
        let answers = |host: Host, range: RangeId| {
            let place = &self.places[host.0];
            let node = place.node.as_ref().filter(|_| place.runs());
            node.is_some_and(|node| node.store_of(range).answers(range, self.read(host)))
        };
        (0..ranges).map(RangeId).filter(|range| !self.hosts().any(|host| answers(host, *range))).collect()
    }

    /// How many nodes should vote, of so many drones and witnesses.
    pub fn seats_for(&self, drones: usize, witnesses: usize) -> usize {
        seats_for(drones, witnesses, usize::from(self.settings.voters))
    }

    /// All processes at this instant, with what waits in their queues if that is counted.
    pub fn views(&self, counts: bool) -> Vec<View> {
        self.hosts().filter_map(|host| self.view(host, counts)).collect()
    }

    fn view(&self, host: Host, counts: bool) -> Option<View> {
        let place = &self.places[host.0];
        let node: &Node = place.node.as_ref()?;
        let now = self.read(host);
        let ranges = node.published.as_ref().map_or(0, |it| it.dictionary.chains.len() as u16);
        let answers: Vec<RangeId> =
            (0..ranges).map(RangeId).filter(|range| node.store_of(*range).answers(*range, now)).collect();
        let mut queues = Vec::new();
        if counts {
            queues = node.queues(self.places.iter().map(|place| place.spec.workers).max().unwrap_or(1));
            queues.push(("writes waiting for the disk", place.disk.waiting(), FRAMES));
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

    /// Where any member is read, what this one can be asked for: it heads some of that.
    fn reads(&self, node: &Node, heads: &[RangeId], now: Now) -> Vec<(RangeId, Progress)> {
        if self.settings.read_any.is_none() {
            return Vec::new();
        }
        let reads =
            node.stores().iter().flat_map(|store| store.ranges().filter(move |range| store.is_read(*range, now)));
        let progress = |range: RangeId| Some((range, node.store_of(range).progress(range)?));
        heads.iter().copied().chain(reads).filter_map(progress).collect()
    }

    /// What every living process has of a range.
    pub fn copies(&self, range: RangeId) -> Vec<Copied> {
        let nodes = self.places.iter().filter_map(|place| place.node.as_ref());
        let copied = |node: &Node| {
            let (id, life) = node.me();
            Copied { node: id, life, progress: node.store_of(range).progress(range), digest: None }
        };
        nodes.map(copied).collect()
    }

    /// All processes at this instant, with what each has of every range, key by key: dear, so for quiet moments.
    pub fn whole_views(&self) -> Vec<View> {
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

    /// Shows the checkers what a process would leave of the ranges that it serves, if it ended now.
    pub(super) fn show_archive(&mut self, host: Host) {
        let (place, now) = (&self.places[host.0], self.queue.now());
        let Some((node, life)) = place.node.as_ref().map(Node::me) else { return };
        let (Some(owed), Some(newest)) = (place.owed(now), &self.newest) else { return };
        for (range, chain) in newest.dictionary.ranges() {
            if chain.serving().any(|holder| (holder.node, holder.incarnation) == (node, life)) {
                let kept = place.archive.copy(range).map(|(kept, _)| *kept);
                self.checkers.observe(now, &Fact::Archived { node, range, chain, kept, owed });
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
            let (range, keyspace) =
                node.keyspaces().find(|(range, keyspace)| keyspace.orphan_count() > 0 && serves(node, *range))?;
            Some(format!("{} has {} orphaned elements in range {range}", place.name, keyspace.orphan_count()))
        })
    }

    /// Describes a node that has locks or intents of a cross-range transaction, if there is one.
    pub(crate) fn locks(&self) -> Option<String> {
        let has_locks = |node: &Node| node.stores().iter().any(|store| store.lock_holders() > 0);
        let holder = self.places.iter().find(|place| place.runs() && place.node.as_ref().is_some_and(has_locks));
        let stored = || [Ledger::Intents, Ledger::Locks].into_iter().find_map(|table| self.ledger_records(table));
        holder.map(|place| format!("{} holds the locks of a transaction", place.name)).or_else(stored)
    }

    /// Describes a serving replica that has records in a table of its ledger, if there is one.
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

    /// Shows the world to the checkers as one in which nothing has happened for a while.
    pub fn look_quietly(&mut self) {
        let views = self.whole_views();
        self.checkers.observe(self.queue.now(), &Fact::Quiet(&views));
        self.show_replicas();
    }
}

/// Whether a node serves a range according to its store.
fn serves(node: &Node, range: RangeId) -> bool {
    node.store_of(range).chain(range).is_some_and(|chain| is_serving(node, chain))
}

fn is_serving(node: &Node, chain: &Chain) -> bool {
    chain.serving().any(|holder| (holder.node, holder.incarnation) == node.me())
}

/// The archived copy of a range that the node serves, if it is complete and ends with the same write as the replica.
fn archived_equivalent<'a>(place: &'a Place, node: &Node, range: RangeId) -> Option<&'a Keyspace> {
    let (archived, keyspace) = place.archive.copy(range)?;
    let progress = node.store_of(range).progress(range)?;
    let is_same_write = (archived.generation, archived.applied) == (progress.generation, progress.applied);
    (archived.whole && is_same_write && serves(node, range)).then_some(keyspace)
}

/// How many of these should vote: an odd number, or both of two, and never so many witnesses that a majority could be theirs
/// alone, since none of them stands.
fn seats_for(drones: usize, witnesses: usize, at_most: usize) -> usize {
    let may_vote = |count: &usize| *count <= 2 || !count.is_multiple_of(2);
    let can_rule = |count: &usize| count.saturating_sub(drones) < count / 2 + 1;
    (1..=at_most.min(drones + witnesses)).rev().filter(may_vote).find(can_rule).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_odd_number_votes_and_witnesses_are_never_a_majority() {
        let seats = |drones, witnesses| seats_for(drones, witnesses, 5);
        assert_eq!([1, 2, 3, 4, 5, 9].map(|drones| seats(drones, 0)), [1, 2, 3, 3, 5, 5]);
        assert_eq!([seats(1, 1), seats(2, 1), seats(3, 1), seats(4, 1)], [2, 3, 3, 5]);
        assert_eq!([seats(1, 2), seats(2, 3), seats(3, 2), seats(3, 3)], [2, 3, 5, 5]);
        assert_eq!(seats(0, 3), 0, "nobody could stand");
    }
}
