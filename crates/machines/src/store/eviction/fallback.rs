//! Eviction below feature level 9, where a node cannot order evictions from others. Each store evicts the best of its own keys, as
//! many bytes as its heads add to ranges with a full replica. So no node empties its own ranges because of writes at other heads.

use std::collections::BTreeMap;

use keyval_types::Instant;

use super::STEP_PAUSE;
use super::plan::Plan;
use super::population::{Heads, Population, Search};
use crate::chain::{Context, Debt, Pool, Quota, RangeMut};

/// In each heartbeat, a store evicts its share of a node's excess divided by this. Evicting all of it would overshoot, because the
/// memory reports take a heartbeat or two to reflect evictions.
const EXCESS_DIVISOR: usize = 4;

#[derive(Clone, Debug, Default)]
pub(super) struct Fallback {
    population: Option<Population>,
    plan: Plan,
    /// When the excess is next added to the debt.
    next_beat: Instant,
    /// Whether the next survey leaves out the ranges that cannot evict now, because the last one led to no eviction.
    is_forced: bool,
}

impl Fallback {
    /// Evicts what the store owes. Returns when it must be called again.
    pub fn run(&mut self, heads: &mut Heads<'_>) -> Option<Instant> {
        let (now, shared) = (heads.ctx.instant(), &mut *heads.ctx.shared);
        let pool = Pool { quota: Quota::Node, policy: shared.limits.eviction };
        if !shared.memory.is_any_node_full() || !pool.policy.evicts() {
            shared.memory.debt = Debt::default();
            return None;
        }
        if now >= self.next_beat {
            let excess: usize = heads
                .replicas
                .ranges()
                .map(|replica| replica.execution.excess_bytes(replica.replication, pool, shared))
                .sum();
            shared.memory.debt.raise(excess.div_ceil(EXCESS_DIVISOR));
            *self = Self { next_beat: now + shared.mesh.timing().heartbeat_interval(), ..Self::default() };
        }
        while heads.ctx.shared.memory.debt.payable() > 0 && heads.ctx.shared.memory.is_any_node_full() {
            if *heads.effort == 0 || !self.pay(pool, heads) {
                return Some(now + STEP_PAUSE);
            }
        }
        Some(self.next_beat)
    }

    /// Evicts one round of keys, or finds that there are none. Returns false if it must be tried again later.
    fn pay(&mut self, pool: Pool, heads: &mut Heads<'_>) -> bool {
        let is_fresh = self.plan.is_running_out();
        if is_fresh {
            self.survey(pool, heads);
        }
        let debt = heads.ctx.shared.memory.debt.payable();
        if self.population.is_none() && !self.is_forced {
            heads.ctx.shared.memory.debt.give_up(pool.policy.is_volatile());
            return true;
        }
        let mut search = Search::default();
        if let Some((population, round)) = self.population.as_ref().zip(self.plan.draw(debt, |_| true, heads.random)) {
            search = Search::new(round.shares.iter().map(|(_, keys)| keys).sum(), debt);
            population.evict(round.cutoff, &mut search, heads);
        }
        if search.evicted == 0 || search.is_exhausted {
            self.plan = Plan::default();
        }
        let has_failed = search.evicted == 0 && is_fresh;
        self.is_forced ^= has_failed;
        !has_failed
    }

    fn survey(&mut self, pool: Pool, heads: &mut Heads<'_>) {
        let is_forced = self.is_forced;
        self.population = Population::new(pool, heads, |replica: &mut RangeMut<'_>, ctx: &Context| {
            replica.execution.has_full_replica(replica.replication, ctx.shared)
                && (!is_forced || replica.may_evict(ctx))
        });
        let offers: Vec<_> = self.population.iter().map(|population| population.offer(heads)).collect();
        self.plan = Plan::new(&BTreeMap::from([((heads.ctx.shared.me, 0), offers)]));
    }
}
