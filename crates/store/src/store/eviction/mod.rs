//! Keeps a node within its memory limits (docs/internals/decisions/0011-eviction.md).
//!
//! Only heads see reads, and only heads may delete, but most of a node's memory is headed elsewhere. So the node's `arbiter`, which
//! lives in the store of its first worker, runs a `campaign` for each limit that is reached. That surveys all heads of the node's
//! ranges, makes a `plan` with a common cutoff, and orders evictions. Every store serves such `orders` from a `population` of its
//! keys. `protocol` has the messages, and `reads` prepares the other replicas for a failover.
//! In a mesh that may spread, `spread_wait` decides whether all this waits for that.

mod arbiter;
mod campaign;
mod orders;
mod plan;
mod population;
mod protocol;
mod random;
mod reads;
mod spread_wait;

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_messages::batch::MemoryMessage;
use keyval_types::{Instant, NodeId, Now};

use super::{Config, Effect, Store};
use crate::chain::{Context, Memory, Policies, ShardReplica};
use arbiter::Arbiter;
use campaign::patience;
use keyval_dictionary::Dictionary;
use keyval_dictionary::memory_rules::{Scope, ScopeUsage};
use keyval_dictionary::spread::Prospect;
use keyval_replication::earliest;
use orders::Orders;
use population::Heads;
use protocol::{ARBITER, Mail, Message};
use random::Random;
use reads::{ReadSharing, note_reads};

/// The most keys that one step looks at in order to evict, which is enough for about 512 evictions.
const EFFORT_PER_STEP: usize = 8_192;
/// The pause before evicting more, if one step was not enough.
const STEP_PAUSE: Duration = Duration::from_millis(1);
/// The most times that one step makes room and then runs the writes that waited for it.
const MAX_PASSES: usize = 16;
/// The most times in one pass that the arbiter and its own store answer each other.
const MAX_EXCHANGES: usize = 256;

/// A store's part in eviction.
#[derive(Clone, Debug)]
pub(super) struct Evictor {
    duties: Duties,
    random: Random,
    /// How many more keys may be looked at in this step.
    effort: usize,
    due: Option<Instant>,
    reads: ReadSharing,
}

#[derive(Clone, Debug)]
struct Duties {
    mail: Mail,
    /// Present in the store of the first worker.
    arbiter: Option<Box<Arbiter>>,
    orders: Orders,
}

impl Evictor {
    pub fn new(config: &Config) -> Self {
        let duties = Duties {
            mail: Mail::new(config.me, config.worker, config.workers),
            arbiter: (config.worker == ARBITER).then(Box::default),
            orders: Orders::default(),
        };
        // The ids of surveys and orders are random numbers, so an answer to an earlier incarnation matches none.
        let seed = config.me.0 ^ config.incarnation.0.rotate_left(24) ^ ((config.worker as u64) << 48);
        Self { duties, random: Random::new(seed), effort: 0, due: None, reads: ReadSharing::default() }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// See [`upkeep::limit_data`](super::upkeep::limit_data).
    pub fn limit_data(&mut self, now: Instant, bytes: usize) -> bool {
        let has_changed = self.duties.arbiter.as_mut().is_some_and(|arbiter| arbiter.limit_data(bytes));
        if has_changed {
            self.wake_by(now);
        }
        has_changed
    }

    fn wake_by(&mut self, at: Instant) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}

impl Duties {
    /// Handles the messages, evicts and reports. Returns when it must be called again.
    fn run(&mut self, heads: &mut Heads<'_>) -> Option<Instant> {
        let now = heads.ctx.instant();
        let mut arbiter_due = None;
        for _ in 0..MAX_EXCHANGES {
            while let Some((from, message)) = self.mail.take_incoming() {
                self.on_message(from, message, heads);
            }
            self.orders.run(heads);
            let done = self.orders.take_done(now, (self.mail.me, self.mail.worker), heads.replicas);
            self.report(done, &mut heads.ctx.shared.memory);
            if let Some(arbiter) = self.arbiter.as_mut().filter(|_| !self.mail.has_incoming()) {
                arbiter_due = arbiter.run(&mut self.mail, heads.random, &mut heads.ctx);
            }
            if !self.mail.has_incoming() {
                break;
            }
        }
        let search = self.orders.is_searching().then_some(now + STEP_PAUSE);
        let statuses = heads.ctx.shared.memory.expire_statuses(now);
        earliest([arbiter_due, search, self.orders.deadline(), statuses])
    }

    /// Tells the arbiters of the orders that are done. This node's own arbiter must first know what they have freed.
    fn report(&mut self, done: Vec<(NodeId, Message)>, memory: &mut Memory) {
        let (me, worker) = (self.mail.me, self.mail.worker);
        if worker != ARBITER && (memory.is_report_due() || done.iter().any(|(node, _)| *node == me)) {
            self.mail.send((me, ARBITER), Message::Usage { worker, usage: memory.report() });
        }
        done.into_iter().for_each(|(node, message)| self.mail.send((node, ARBITER), message));
    }

    fn on_message(&mut self, from: NodeId, message: Message, heads: &mut Heads<'_>) {
        let Mail { me, worker, workers, .. } = self.mail;
        let expires = heads.ctx.instant() + patience(heads.ctx.shared.env.mesh.timing());
        match message {
            Message::Allowances(allowances) if from == me => heads.ctx.shared.memory.allow(&allowances),
            Message::Status(closed) if from != me => heads.ctx.shared.memory.on_status(from, closed, expires),
            Message::Survey { quota, id, is_forced } => {
                let offers = self.orders.survey((from, quota), is_forced, heads);
                self.mail.send((from, ARBITER), Message::Offers { quota, id, worker, workers, offers });
            }
            Message::Order(order) => self.orders.accept(from, order, expires),
            Message::Reads(reads) => note_reads(heads.replicas, &reads, heads.ctx.instant()),
            message => self.on_arbiter_message(from, message),
        }
    }

    fn on_arbiter_message(&mut self, from: NodeId, message: Message) {
        let Some(arbiter) = &mut self.arbiter else { return };
        match message {
            Message::Usage { worker, usage } if from == self.mail.me => arbiter.on_usage(worker, usage),
            Message::Offers { quota, id, worker, workers, offers } => {
                let Some(campaign) = arbiter.campaign(quota) else { return };
                campaign.on_offers(id, ((from, worker), workers), offers);
            }
            Message::Done { quota, id, worker, evicted, is_exhausted } => {
                let Some(campaign) = arbiter.campaign(quota) else { return };
                campaign.on_done(id, (from, worker), evicted, is_exhausted);
            }
            _ => {}
        }
    }
}

impl Store {
    /// Queues a message from another store, of this node or of another. The store must then get an input, at least
    /// [`Input::Timer`](super::Input::Timer).
    pub fn receive_memory_message(&mut self, from: NodeId, message: &MemoryMessage) {
        self.evictor.duties.mail.receive(from, &message.payload);
    }

    /// The next message for other stores, with the node that has them. The caller must take all after each step.
    #[inline]
    pub fn take_memory_message(&mut self) -> Option<(NodeId, MemoryMessage)> {
        self.evictor.duties.mail.take_outgoing()
    }

    /// The memory and the evictions of each database that this store has or had keys of, and of each key group with a rule.
    pub fn scope_usage(&self) -> Vec<(Scope, ScopeUsage)> {
        let (memory, policies) = (&self.shared.memory, self.shared.memory.policies());
        let mut all: BTreeMap<Scope, ScopeUsage> =
            policies.groups_with_rules().map(|scope| (scope, ScopeUsage::default())).collect();
        for replica in self.replicas.ranges().filter(|replica| replica.data.charged_bytes() > 0) {
            all.entry(policies.scope_of(replica.id())).or_default().bytes += replica.data.charged_bytes() as u64;
        }
        for (scope, keys) in memory.evicted() {
            all.entry(*scope).or_default().evicted_keys = *keys;
        }
        all.into_iter().collect()
    }

    /// Whether writes may be waiting for the mesh to spread, and so for the copies that this store sends.
    pub fn is_waiting_for_spread(&self) -> bool {
        self.shared.memory.is_waiting_for_spread()
    }

    /// Adopts the limits and policies of a dictionary, after its `CONFIG SET` parameters.
    pub(super) fn adopt_memory_rules(&mut self, now: Now, dictionary: &Dictionary) {
        let workers = self.config.workers;
        let limit = self.node_memory(dictionary).or(self.container_limit);
        let policies = Policies::new(dictionary, limit, self.shared.env.limits.eviction);
        if let Some(arbiter) = &mut self.evictor.duties.arbiter {
            arbiter.adopt(now.instant, policies.limits(), dictionary, self.config.me);
            if !policies.limits().is_empty() {
                self.evictor.wake_by(now.instant);
            }
        }
        self.shared.memory.mesh_may_make_room = Prospect::of(dictionary).is_some();
        if self.shared.memory.adopt(policies, workers) {
            for ShardReplica { replication, executor, .. } in self.replicas.shards_mut() {
                executor.ranges_mut().iter_mut().for_each(|data| data.recount_memory(replication, &mut self.shared));
            }
        }
    }

    /// Settles the touched ranges. Evicts before that, so that the deletions travel with the writes that have caused them.
    pub(super) fn settle_within_limits(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.evictor.effort = EFFORT_PER_STEP;
        let mut is_due = self.has_memory_work() || self.evictor.due.is_some_and(|due| due <= now.instant);
        for _ in 0..MAX_PASSES {
            if is_due {
                self.manage_memory(now, effects);
            }
            self.settle(now, effects);
            let duties = &mut self.evictor.duties;
            if !duties.orders.is_empty() {
                let done = duties.orders.take_done(now.instant, (self.config.me, self.config.worker), &self.replicas);
                duties.report(done, &mut self.shared.memory);
            }
            is_due = self.shared.memory.is_due() || duties.mail.has_incoming();
            if !is_due {
                break;
            }
        }
        if is_due {
            self.evictor.wake_by(now.instant + STEP_PAUSE);
        }
        effects.extend(self.shared.memory.take_level().map(Effect::Filled));
    }

    #[inline]
    fn has_memory_work(&self) -> bool {
        let Duties { mail, orders, .. } = &self.evictor.duties;
        self.shared.memory.is_due() || mail.has_incoming() || !orders.is_empty() && orders.is_searching()
    }

    #[inline(never)]
    fn manage_memory(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let Evictor { duties, random, effort, due, .. } = &mut self.evictor;
        let ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
        let mut heads = Heads { replicas: &mut self.replicas, touched: &mut self.touched, ctx, random, effort };
        *due = duties.run(&mut heads).map(|due| due.max(now.instant + STEP_PAUSE));
        if self.shared.memory.finish_work() {
            self.touched.extend(self.replicas.stalled());
        }
    }
}
