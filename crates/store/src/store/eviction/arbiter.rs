//! A node's arbiter adds up the memory of the workers, and decides for each limit whether to evict, to delay writes or to refuse them.
//!
//! Eviction starts at the limit. Writes go on meanwhile, and wait only if it falls behind. They are refused only while nothing may be
//! evicted. Each worker may grow by a part of the headroom before it needs a new allowance, so the writes of this node's own heads
//! exceed a limit by little, however late the arbiter is.
//!
//! Compression comes first, and stands in for eviction while it has much to free. Then a packed mesh
//! spreads, so writes wait at the limit for as long as `spread_wait` allows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyval_types::{Database, Instant, NodeId, Timing};

use super::campaign::{Campaign, Neighbours, Surroundings};
use super::protocol::{ARBITER, Mail, Message};
use super::random::Random;
use super::spread_wait::{Fill, SpreadWait, Verdict};
use crate::chain::{Allowance, Context, Limit, Pressure, Quota, Usage};
use crate::store::Effect;
use keyval_dictionary::Dictionary;
use keyval_dictionary::memory_rules::Scope;

/// Writes wait while a quota exceeds its limit by one part in this many.
const SLACK_DIVISOR: usize = 64;
/// Eviction aims below the limit by one part in this many, so that it works in batches.
const MARGIN_DIVISOR: usize = 256;
const MAX_MARGIN: usize = 1 << 20;
/// Near a limit, all workers together may grow by one part in this many without a new allowance.
const STEP_DIVISOR: usize = 32;
/// Near a limit, the changes that all workers together have not reported are at most one part in this many.
const PRECISION_DIVISOR: usize = 256;
const MAX_UNREPORTED: usize = 256 << 10;
/// All workers get new allowances whenever the total has changed by one part in this many.
const ANNOUNCE_DIVISOR: usize = 100;
/// The status is sent from one part in this many below a limit on. That covers all levels at which heartbeats call the node full.
const NEAR_DIVISOR: usize = 20;
/// How often a wait for a spread is reviewed. A suspension of timeouts lasts several times as long.
const SPREAD_WAIT_INTERVAL: Duration = Duration::from_millis(200);

/// The part of `memory.max` that does not fit into the container counts as the usage of this worker.
const UNAVAILABLE: usize = usize::MAX;

#[derive(Clone, Debug, Default)]
pub(super) struct Arbiter {
    budgets: Vec<Budget>,
    /// The latest reports, by quota and worker. A worker may adopt a limit before the arbiter does.
    usage: BTreeMap<Quota, BTreeMap<usize, Usage>>,
    /// The workers that wait for an allowance.
    reporters: BTreeSet<usize>,
    has_new_limits: bool,
    neighbours: Neighbours,
    /// The status that was last sent. It is repeated at `next_status`, and until `status_until`.
    status: Vec<(Quota, Pressure)>,
    next_status: Instant,
    status_until: Instant,
    spread_wait: SpreadWait,
}

/// The state of one limit.
#[derive(Clone, Debug)]
struct Budget {
    limit: Limit,
    total: usize,
    /// The total when all workers last got an allowance.
    announced: usize,
    pressure: Pressure,
    /// The total at which the pressure would no longer be `Open`.
    stop: usize,
    waiting_since: Option<Instant>,
    /// Stands in for the limit while a large excess is worked off, as after the limit was lowered. It only falls, with the total.
    /// So writes go on as long as eviction keeps up with them.
    interim_limit: Option<usize>,
    campaign: Campaign,
}

impl Arbiter {
    pub fn adopt(&mut self, now: Instant, limits: &[Limit], dictionary: &Dictionary, me: NodeId) {
        self.spread_wait.adopt(now, dictionary);
        self.adopt_limits(limits);
        // Without limits, the former neighbours are still told that the status has ended.
        if limits.is_empty() {
            return;
        }
        let mut neighbours = Neighbours::default();
        for chain in dictionary.chains.iter().filter(|chain| chain.serving().any(|holder| holder.node == me)) {
            neighbours.heads.extend(chain.head().map(|head| head.node));
            neighbours.replicas = neighbours.replicas.max(chain.serving().count());
        }
        if neighbours != self.neighbours {
            self.budgets.iter_mut().for_each(|budget| budget.campaign.on_neighbours(&neighbours));
            (self.neighbours, self.next_status) = (neighbours, Instant(0));
        }
    }

    /// An unchanged limit keeps its state. Otherwise each change of another rule would restart the wait for a silent head, and raise
    /// the interim limit.
    fn adopt_limits(&mut self, limits: &[Limit]) {
        if self.budgets.iter().map(|budget| &budget.limit).eq(limits) {
            return;
        }
        let mut old = std::mem::take(&mut self.budgets);
        for limit in limits {
            let kept = old.iter().position(|budget| budget.limit == *limit).map(|index| old.swap_remove(index));
            self.budgets.push(kept.unwrap_or_else(|| Budget::new(*limit)));
        }
        // Workers no longer update the figures of a quota whose limit has ended.
        for ended in old.iter().filter(|old| limits.iter().all(|new| new.quota != old.limit.quota)) {
            self.usage.remove(&ended.limit.quota);
        }
        self.has_new_limits = true;
    }

    pub fn on_usage(&mut self, worker: usize, usage: Vec<(Quota, Usage)>) {
        for (quota, usage) in usage {
            self.usage.entry(quota).or_default().insert(worker, usage);
        }
        self.reporters.insert(worker);
    }

    /// Treats the node as full at this many bytes, if `memory.max` is more. Returns whether that changes anything.
    pub fn limit_data(&mut self, bytes: usize) -> bool {
        let Some(budget) = self.budgets.iter().find(|budget| budget.limit.quota == Quota::Node) else { return false };
        let unavailable = Usage { bytes: budget.limit.bytes.saturating_sub(bytes), ..Usage::default() };
        self.usage.entry(Quota::Node).or_default().insert(UNAVAILABLE, unavailable).unwrap_or_default() != unavailable
    }

    pub fn campaign(&mut self, quota: Quota) -> Option<&mut Campaign> {
        self.budgets.iter_mut().find(|budget| budget.limit.quota == quota).map(|budget| &mut budget.campaign)
    }

    /// Acts on the latest reports. Returns when it must be called again.
    pub fn run(&mut self, mail: &mut Mail, random: &mut Random, ctx: &mut Context) -> Option<Instant> {
        let now = ctx.instant();
        let timing = *ctx.shared.env.mesh.timing();
        self.on_usage(ARBITER, ctx.shared.memory.report());
        let waits_for_spread = self.review_spread_wait(ctx);
        let mut has_news = std::mem::take(&mut self.has_new_limits);
        let mut due = waits_for_spread.then(|| now + SPREAD_WAIT_INTERVAL);
        let mut around = Surroundings { now, timing, neighbours: &self.neighbours, mail: &mut *mail, random };
        for budget in &mut self.budgets {
            let (usage, before) = (sum(self.usage.get(&budget.limit.quota)), budget.pressure);
            if waits_for_spread && !usage.will_shrink && budget.is_helped_by_spreading(usage.bytes) {
                budget.wait_for_room(usage.bytes);
            } else {
                due = due.into_iter().chain(budget.update(usage, &mut around)).min();
            }
            has_news |= budget.pressure != before
                || budget.total.abs_diff(budget.announced) > budget.limit.bytes / ANNOUNCE_DIVISOR;
        }
        if has_news {
            self.reporters.extend(0..mail.workers);
            self.budgets.iter_mut().for_each(|budget| budget.announced = budget.total);
        }
        for worker in std::mem::take(&mut self.reporters) {
            let allowances = self.allowances(worker, mail.workers);
            if worker == ARBITER {
                ctx.shared.memory.allow(&allowances);
            } else {
                mail.send((mail.me, worker), Message::Allowances(allowances));
            }
        }
        let status_due = self.send_status(now, &timing, mail);
        due.into_iter().chain(status_due).min()
    }

    /// Whether writes wait for the mesh to spread, at the limits that this would relieve.
    fn review_spread_wait(&mut self, ctx: &mut Context) -> bool {
        let fill_of = |budget: &Budget| budget.fill(sum(self.usage.get(&budget.limit.quota)));
        let fill = self.budgets.iter().map(fill_of).max().unwrap_or(Fill::Low);
        let verdict = self.spread_wait.review(ctx.instant(), fill, ctx.shared.large_transfers.latest());
        if verdict == Verdict::Wait {
            ctx.effects.push(Effect::SuspendTimeouts);
        }
        verdict != Verdict::Enforce
    }

    fn allowances(&self, worker: usize, workers: usize) -> Vec<(Quota, Allowance)> {
        let allowance = |budget: &Budget| {
            let own = self.usage.get(&budget.limit.quota).and_then(|all| all.get(&worker));
            (budget.limit.quota, budget.allowance(own.map_or(0, |own| own.bytes), workers))
        };
        self.budgets.iter().map(allowance).collect()
    }

    /// Tells the heads on other nodes which quotas may not grow. Returns when that is to be repeated.
    fn send_status(&mut self, now: Instant, timing: &Timing, mail: &mut Mail) -> Option<Instant> {
        let closed = self.budgets.iter().filter(|budget| budget.pressure != Pressure::Open);
        let status: Vec<_> = closed.map(|budget| (budget.limit.quota, budget.pressure)).collect();
        if self.budgets.iter().any(|budget| budget.is_near(budget.total)) || status != self.status {
            self.status_until = now + timing.failure_timeout;
        }
        let me = mail.me;
        let mut others = self.neighbours.heads.iter().filter(|node| **node != me).peekable();
        let is_repeated = now < self.status_until && others.peek().is_some();
        if status != self.status || is_repeated && now >= self.next_status {
            let message = Message::Status(status.clone());
            others.for_each(|node| mail.broadcast(*node, &message));
            (self.status, self.next_status) = (status, now + timing.heartbeat_interval());
        }
        is_repeated.then_some(self.next_status)
    }
}

fn sum(workers: Option<&BTreeMap<usize, Usage>>) -> Usage {
    workers.into_iter().flat_map(BTreeMap::values).fold(Usage::default(), |all, one| Usage {
        bytes: all.bytes + one.bytes,
        has_candidates: all.has_candidates || one.has_candidates,
        will_shrink: all.will_shrink || one.will_shrink,
    })
}

impl Budget {
    fn new(limit: Limit) -> Self {
        Self {
            limit,
            total: 0,
            announced: 0,
            pressure: Pressure::Open,
            stop: limit.bytes,
            waiting_since: None,
            interim_limit: None,
            campaign: Campaign::default(),
        }
    }

    fn is_near(&self, total: usize) -> bool {
        total >= self.limit.bytes - self.limit.bytes / NEAR_DIVISOR
    }

    /// Only the sharded database can be divided, and spreading frees at most half of a node.
    fn is_helped_by_spreading(&self, total: usize) -> bool {
        matches!(self.limit.quota, Quota::Node | Quota::Scope(Scope::Database(Database::ZERO)))
            && total / 2 < self.limit.bytes
    }

    /// A limit that spreading would not relieve counts as far away.
    fn fill(&self, Usage { bytes: total, will_shrink, .. }: Usage) -> Fill {
        if !self.is_helped_by_spreading(total) || !self.is_near(total) {
            Fill::Low
        } else if total < self.limit.bytes || will_shrink {
            Fill::Near
        } else {
            Fill::Full(total)
        }
    }

    /// Takes the node's memory use, and lets writes wait at the limit.
    fn wait_for_room(&mut self, total: usize) {
        self.campaign.rest();
        self.total = total;
        self.stop = self.limit.bytes;
        self.pressure = if total < self.stop { Pressure::Open } else { Pressure::Wait };
        self.waiting_since = None;
        self.interim_limit = None;
    }

    /// Takes the node's memory use, and orders evictions. Returns when it must be called again.
    fn update(&mut self, usage: Usage, around: &mut Surroundings<'_>) -> Option<Instant> {
        let (Limit { quota, bytes: limit, .. }, total) = (self.limit, usage.bytes);
        let due = if total >= limit && usage.has_candidates && !usage.will_shrink {
            let margin = (limit / MARGIN_DIVISOR).clamp(1, MAX_MARGIN);
            Some(self.campaign.run(quota, (total - limit, margin), around))
        } else {
            self.campaign.rest();
            None
        };
        let has_waited =
            self.waiting_since.is_some_and(|since| around.now >= since + around.timing.heartbeat_interval());
        let interim = self.interim_limit.or(has_waited.then_some(total));
        self.interim_limit = interim.map(|interim| interim.min(total)).filter(|interim| *interim >= limit);
        let can_free = usage.will_shrink || usage.has_candidates && !self.campaign.is_stuck();
        self.total = total;
        self.stop = if can_free {
            self.interim_limit.unwrap_or(limit).saturating_add(limit.div_ceil(SLACK_DIVISOR))
        } else {
            limit
        };
        self.pressure = match (total < self.stop, can_free) {
            (true, _) => Pressure::Open,
            (false, true) => Pressure::Wait,
            (false, false) => Pressure::Refuse,
        };
        self.waiting_since = (self.pressure == Pressure::Wait).then_some(self.waiting_since.unwrap_or(around.now));
        due
    }

    /// The allowance of a worker that has reported `own` bytes.
    fn allowance(&self, own: usize, workers: usize) -> Allowance {
        let (limit, pressure) = (self.limit.bytes, self.pressure);
        let headroom = limit.saturating_sub(self.total);
        let growth = (headroom.max(limit / STEP_DIVISOR) / workers).min(self.stop.saturating_sub(self.total)).max(1);
        let precision = (limit / PRECISION_DIVISOR / workers).min(MAX_UNREPORTED).max(headroom / 4 / workers);
        // While writes are stopped, every change may be the one that lets them go on.
        let precision = if pressure == Pressure::Open { precision } else { 0 };
        let rise = precision.min(growth).min(if headroom > 0 { headroom } else { usize::MAX }).max(1);
        Allowance {
            limit,
            others: self.total - own,
            pressure,
            low: own.saturating_sub(precision),
            high: own.saturating_add(rise),
            ceiling: own.saturating_add(growth),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_changed_limit_starts_afresh() {
        let node = Limit { quota: Quota::Node, bytes: 1_000, evicts: true };
        let scope = Limit { quota: Quota::Scope(Scope::Database(Database::ZERO)), ..node };
        let mut arbiter = Arbiter::default();
        arbiter.adopt_limits(&[node, scope]);
        arbiter.budgets.iter_mut().for_each(|budget| budget.interim_limit = Some(1_100));
        arbiter.adopt_limits(&[node, Limit { bytes: 500, ..scope }]);
        assert_eq!([0, 1].map(|index| arbiter.budgets[index].interim_limit), [Some(1_100), None]);
    }
}
