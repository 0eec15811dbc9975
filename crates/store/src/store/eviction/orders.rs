//! A store's service to arbiters, its own node's included: it answers surveys, and carries out orders.
//!
//! An order from another node is done only once its deletions are on all replicas, and a store works on one order per node and quota.
//! So a node that lags behind its chains does not have more and more evicted for the same excess.

use std::collections::BTreeMap;

use keyval_types::{Instant, NodeId, RangeId, Sequence};

use super::campaign::patience;
use super::population::{Heads, Population, Search};
use super::protocol::{Message, Offer, Order};
use crate::chain::{Context, Pool, Quota, ShardReplica};
use crate::store::replicas::Replicas;

#[derive(Clone, Debug, Default)]
pub(super) struct Orders {
    /// What each arbiter was last offered, and until when it may order from that.
    offered: BTreeMap<(NodeId, Quota), (Vec<Population>, Instant)>,
    tasks: BTreeMap<(NodeId, Quota), Task>,
}

#[derive(Clone, Debug)]
struct Task {
    order: Order,
    search: Search,
    /// When the task ends, even if its deletions have not been replicated.
    expires: Instant,
}

impl Orders {
    /// Estimates the ranks of the keys that this store heads and `node` serves.
    pub fn survey(&mut self, (node, quota): (NodeId, Quota), is_forced: bool, heads: &mut Heads<'_>) -> Vec<Offer> {
        let now = heads.ctx.instant();
        let is_included = |replica: &mut ShardReplica, ctx: &Context| {
            replica.replication.chain().serving().any(|holder| holder.node == node)
                && (!is_forced || replica.may_evict(ctx))
        };
        let policies = heads.ctx.shared.memory.policies().evicting().to_vec();
        let populations: Vec<Population> = policies
            .into_iter()
            .filter_map(|policy| Population::new(Pool { quota, policy }, heads, is_included))
            .collect();
        let offers = populations.iter().map(|population| population.offer(heads)).collect();
        self.offered.retain(|_, (_, until)| now < *until);
        self.offered.insert((node, quota), (populations, now + patience(heads.ctx.shared.env.mesh.timing())));
        offers
    }

    /// Starts an order. If an earlier one is unfinished, that takes its place.
    pub fn accept(&mut self, node: NodeId, order: Order, expires: Instant) {
        let new = || Task { order, search: Search::new(order.keys, order.bytes), expires };
        self.tasks.entry((node, order.quota)).or_insert_with(new).order.id = order.id;
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Whether keys are still to be evicted.
    pub fn is_searching(&self) -> bool {
        self.tasks.values().any(|task| !task.search.is_over())
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.tasks.values().map(|task| task.expires).min()
    }

    /// Evicts as much as the step allows.
    pub fn run(&mut self, heads: &mut Heads<'_>) {
        for (asker, Task { order, search, .. }) in &mut self.tasks {
            let mut populations = self.offered.get(asker).into_iter().flat_map(|(all, _)| all);
            match populations.find(|population| population.pool.policy == order.policy) {
                Some(population) => population.evict(order.cutoff, search, heads),
                None => search.is_exhausted = true,
            }
        }
    }

    /// Removes the tasks that are done. Returns the message for the arbiter of each.
    pub fn take_done(
        &mut self,
        now: Instant,
        (me, worker): (NodeId, usize),
        replicas: &Replicas,
    ) -> Vec<(NodeId, Message)> {
        let is_replicated = |(range, sequence): &mut (RangeId, Sequence)| {
            replicas.shard(*range).is_none_or(|replica| !replica.replication.is_replicating(*sequence))
        };
        let mut done = Vec::new();
        self.tasks.retain(|(node, quota), Task { order, search, expires }| {
            while search.writes.pop_if(is_replicated).is_some() {}
            let is_done = search.is_over() && (*node == me || search.writes.is_empty()) || now >= *expires;
            if is_done {
                let (evicted, is_exhausted) = (search.evicted, search.is_exhausted);
                done.push((*node, Message::Done { quota: *quota, id: order.id, worker, evicted, is_exhausted }));
            }
            !is_done
        });
        done
    }
}
