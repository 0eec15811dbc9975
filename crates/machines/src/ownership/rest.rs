//! Planned restarts: prepares the mesh for a node that is about to exit and return, as in a rolling upgrade.
//!
//! The node is first removed from every chain that has another serving replica, so that its exit blocks neither clients nor heads
//! that need its lease. Ranges that only it holds are copied first, if another drone can take them. Its share of ranges is reserved
//! for a few seconds. None of this is replicated: a new commander treats the exit like any other failure.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::dictionary::Dictionary;
use keyval_messages::ownership::{Chain, Member};
use keyval_types::{Incarnation, Instant, NodeId};

use super::evidence::Life;
use super::roster::{Asker, Reply};
use super::watch::Watch;

/// The nodes that have announced a restart.
#[derive(Debug, Default)]
pub(super) struct Resting {
    list: BTreeMap<NodeId, Rest>,
}

#[derive(Debug)]
struct Rest {
    life: Incarnation,
    since: Instant,
    askers: Vec<Asker>,
}

impl Resting {
    /// Registers an incarnation that is about to exit. Returns the reply if there is nothing to wait for. If writes need all
    /// replicas, the node stays in its chains until it exits, and is then replaced at once.
    pub fn begin(&mut self, now: Instant, asker: Asker, who: Life, dictionary: &Dictionary) -> Option<Reply> {
        let Life { node, incarnation: life } = who;
        if dictionary.settings.min_copies >= dictionary.settings.factor.max(2) {
            return Some((
                asker,
                Ok(vec!["writes need all replicas: other nodes take over after it has exited".into()]),
            ));
        }
        if dictionary.member(node).is_none_or(|member| member.node.incarnation != life) {
            return Some((asker, Ok(vec!["no range waits for this node".into()])));
        }
        let rest = self.list.entry(node).or_insert(Rest { life, since: now, askers: Vec::new() });
        if rest.life < life {
            *rest = Rest { life, since: now, askers: Vec::new() };
        }
        if !rest.askers.contains(&asker) {
            rest.askers.push(asker);
        }
        None
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// The restarting nodes.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.list.keys().copied().collect()
    }

    /// Whether a node is restarting. Such a node holds no ranges, but its share is reserved.
    pub fn contains(&self, node: NodeId) -> bool {
        self.list.contains_key(&node)
    }

    /// Whether a drone can take over ranges that only restarting nodes hold.
    pub fn can_relieve(&self, member: &Member, dictionary: &Dictionary, watch: &Watch) -> bool {
        !member.drains && !self.contains(member.node.id) && watch.can_be_given(dictionary, member)
    }

    /// Replies to the nodes that may now exit, and forgets those that are back or have been away for too long.
    pub fn settle(&mut self, now: Instant, dictionary: &Dictionary, watch: &Watch) -> Vec<Reply> {
        let resting: Vec<NodeId> = self.nodes();
        // With a replication factor of 1, no copy is made for a restart.
        let is_relieved = dictionary.settings.factor > 1
            && dictionary.drones().any(|member| self.can_relieve(member, dictionary, watch));
        let mut answers: Vec<Reply> = Vec::new();
        for (node, rest) in self.list.iter_mut().filter(|(_, rest)| !rest.askers.is_empty()) {
            let (held, alone) = held_by(Life { node: *node, incarnation: rest.life }, dictionary, watch, &resting);
            if held > 0 && is_relieved && watch.hears(dictionary, *node, rest.life) {
                // The reservation counts from when the node may exit.
                rest.since = now;
            }
            if held == alone && (alone == 0 || !is_relieved) {
                let line = match alone {
                    0 => "no range waits for this node".to_owned(),
                    _ => format!("no range waits for this node except {alone}, which have no other replica"),
                };
                answers.extend(rest.askers.drain(..).map(|asker| (asker, Ok(vec![line.clone()]))));
            }
        }
        // A restart takes a second or two. A node that is away for longer is treated as failed.
        let span = dictionary.settings.repair_after.min(dictionary.settings.timing.seat_timeout());
        let is_over = |node: &NodeId, rest: &mut Rest| {
            let is_same = dictionary.member(*node).is_some_and(|member| member.node.incarnation == rest.life);
            !is_same || now.since(rest.since) >= span
        };
        let over: Vec<Asker> = self.list.extract_if(.., is_over).flat_map(|(_, rest)| rest.askers).collect();
        let line = "the mesh has stopped waiting for this node";
        answers.extend(over.into_iter().map(|asker| (asker, Ok(vec![line.to_owned()]))));
        answers
    }
}

/// How many chains list an incarnation, and how many of those have no reachable replica, serving or loading, that is not restarting.
fn held_by(who: Life, dictionary: &Dictionary, watch: &Watch, resting: &[NodeId]) -> (usize, usize) {
    if !dictionary.lists(who.node, who.incarnation) {
        return (0, 0);
    }
    let lists = |chain: &&Arc<Chain>| chain.holder(who.node, who.incarnation).is_some();
    let is_alone = |chain: &&Arc<Chain>| {
        !chain.holders.iter().any(|holder| !resting.contains(&holder.node) && watch.hears_holder(dictionary, holder))
    };
    let held = dictionary.chains.iter().filter(lists);
    (held.clone().count(), held.filter(is_alone).count())
}
