//! Memory accounting: what a store holds, and whether a range may grow.
//!
//! A replica cannot refuse a write, so a range may grow only if every limit on all its serving replicas allows that. The limits are
//! `memory.max` and those of databases and key groups (`policies`). A node's workers share each limit: they report to the node's
//! *arbiter*, which tells each how far it may grow (`account`), and tells the heads on other nodes when they must stop.
//! `store::eviction` has the arbiter and frees memory.
//!
//! Keys and values count toward a limit, with the pages that hold them, and search indexes toward `memory.max`. Temporary memory does not: backlogs (at most an eighth of
//! `memory.max`), copies and elements that are being freed, the records of transactions, and connection buffers.

mod account;
mod policies;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_engine::commands::errors;
use keyval_engine::commands::groups::public_name;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::client::Reply;
use keyval_messages::heartbeat::FullNodes;
use keyval_types::{Instant, NodeId, RangeId};

use account::Account;
pub(crate) use account::{Allowance, Pressure, Usage};
pub(super) use policies::candidate_count;
pub(crate) use policies::{Limit, Policies, Pool, Quota};

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::RangeData;
use keyval_dictionary::memory_rules::Scope;
use keyval_replication::Replication;

pub use keyval_messages::heartbeat::FULL_LEVEL;
/// A full node is reported as full until its memory use has dropped to this many thousandths of its limit.
const ROOM_LEVEL: u16 = 980;

/// A store's memory use, and what it knows about the limits of its own node and of others.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memory {
    /// Bytes of keys and values, with the pages that hold them.
    held: usize,
    /// The sum of all increases of `held`, and under a limit also of the elements without a key.
    grown: u64,
    /// Whether the store compresses values.
    is_compressing: bool,
    /// The part of `held` that the search indexes take.
    index_bytes: usize,
    /// False only if every range may grow.
    is_restricted: bool,
    /// Whether the store has something to report or to evict.
    is_due: bool,
    /// Whether a command has been told to wait for memory since the waiting ones were last retried.
    has_waiters: bool,
    /// Whether the arbiter has yet to answer the last report.
    awaits_allowance: bool,
    /// Whether an arbiter may let writes wait for the mesh to spread.
    pub mesh_may_make_room: bool,
    policies: Policies,
    /// One for each of the limits in `policies`, in the same order.
    accounts: Vec<Account>,
    /// The other nodes whose heartbeats say that they are full.
    full: Arc<FullNodes>,
    /// What the arbiters of other nodes have said. It takes precedence over `full`.
    statuses: BTreeMap<NodeId, Status>,
    /// The memory use last reported for heartbeats, in thousandths of the limit.
    reported: u16,
    gone: RemovedKeys,
    expired_fields: u64,
    evicted: BTreeMap<Scope, u64>,
}

/// The quotas of another node that may not grow.
#[derive(Clone, Debug)]
struct Status {
    closed: Vec<(Quota, Pressure)>,
    expires: Instant,
}

/// Monotonic counters of keys removed by expiry and eviction, for tests and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemovedKeys {
    /// Keys that expired.
    pub expired: u64,
    /// Keys that were evicted.
    pub evicted: u64,
}

impl Memory {
    /// Whether any range may have to wait for memory, or to do without.
    #[inline]
    pub(super) fn is_restricted(&self) -> bool {
        self.is_restricted
    }

    /// Bytes of keys and values, with the pages that hold them.
    pub fn held(&self) -> usize {
        self.held
    }

    #[inline]
    pub fn policies(&self) -> &Policies {
        &self.policies
    }

    /// The sum of all increases of [`Memory::held`].
    #[inline]
    pub fn grown(&self) -> u64 {
        self.grown
    }

    /// For each limit, the bytes that this store holds of it, and its proportional share of the limit.
    pub fn shares(&self) -> impl Iterator<Item = (f64, f64)> {
        self.accounts.iter().map(Account::share)
    }

    /// Records whether the store compresses, and for each limit whether that is about to free much.
    pub fn set_compressing(&mut self, is_compressing: bool, will_shrink: impl Iterator<Item = bool>) {
        self.is_compressing = is_compressing;
        self.accounts.iter_mut().zip(will_shrink).for_each(|(account, shrinks)| account.will_shrink = shrinks);
        self.is_due |= self.is_report_due();
    }

    /// Whether eviction or compression needs to know which keys are read often.
    #[inline]
    pub fn counts_reads(&self) -> bool {
        self.evicts() | self.is_compressing
    }

    /// Whether any policy evicts.
    #[inline]
    pub fn evicts(&self) -> bool {
        !self.policies.evicting().is_empty()
    }

    /// Whether writes may be waiting for the mesh to spread.
    pub fn is_waiting_for_spread(&self) -> bool {
        self.mesh_may_make_room && self.is_restricted
    }

    /// Whether the store needs a step, to report its memory use or to evict.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// Adopts the policies of a dictionary. If it returns true, the caller must call `RangeData::recount_memory` on all replicas.
    pub fn adopt(&mut self, policies: Policies, workers: usize) -> bool {
        if policies == self.policies {
            return false;
        }
        if policies.limits() != self.policies.limits() {
            self.accounts = policies.limits().iter().map(|limit| Account::new(*limit, workers)).collect();
            self.awaits_allowance = false;
        }
        self.accounts.iter_mut().for_each(Account::clear);
        self.charge_node(0, self.index_bytes);
        // The next group in the same range must not inherit a count.
        self.evicted.retain(|scope, _| {
            matches!(scope, Scope::Database(_)) || policies.groups_with_rules().any(|group| group == *scope)
        });
        self.policies = policies;
        self.is_due = true;
        self.refresh();
        true
    }

    /// Records which nodes are full. This node's own entry is ignored, because the store has a fresher figure.
    pub fn on_full(&mut self, mut full: Arc<FullNodes>, me: NodeId) {
        if full.contains_key(&me) {
            Arc::make_mut(&mut full).remove(&me);
        }
        (self.full, self.is_due) = (full, true);
        self.refresh();
    }

    /// Records which quotas of another node may not grow.
    pub fn on_status(&mut self, node: NodeId, closed: Vec<(Quota, Pressure)>, expires: Instant) {
        self.statuses.insert(node, Status { closed, expires });
    }

    /// Forgets the statuses that their nodes have not repeated. Returns when the next one expires.
    pub fn expire_statuses(&mut self, now: Instant) -> Option<Instant> {
        self.statuses.retain(|_, status| now < status.expires);
        self.statuses.values().map(|status| status.expires).min()
    }

    /// Whether the arbiter must be told of this worker's memory use. One report at a time is under way.
    pub fn is_report_due(&self) -> bool {
        !self.awaits_allowance && self.accounts.iter().any(Account::is_report_due)
    }

    /// This worker's memory use, for the arbiter.
    pub fn report(&mut self) -> Vec<(Quota, Usage)> {
        self.awaits_allowance = true;
        self.accounts.iter_mut().map(Account::report).collect()
    }

    /// Takes the arbiter's answer. If that is for other limits, a new one follows once both have adopted the same.
    pub fn allow(&mut self, allowances: &[(Quota, Allowance)]) {
        self.awaits_allowance = false;
        for account in &mut self.accounts {
            self.awaits_allowance |= !account.allow(allowances);
        }
    }

    /// Ends the store's work on memory in a step. Returns whether commands that wait for memory must be retried.
    pub fn finish_work(&mut self) -> bool {
        self.is_due = self.is_report_due();
        self.refresh();
        std::mem::take(&mut self.has_waiters)
    }

    fn refresh(&mut self) {
        self.is_restricted = self.accounts.iter().any(|account| account.pressure() != Pressure::Open)
            || self.statuses.values().any(|status| !status.closed.is_empty())
            || self.full.keys().any(|node| !self.statuses.contains_key(node));
    }

    fn node_account(&self) -> Option<&Account> {
        self.accounts.first().filter(|account| account.quota() == Quota::Node)
    }

    /// This node's memory use, in thousandths of `memory.max`.
    fn level(&self) -> u16 {
        self.node_account().map_or(0, Account::level)
    }

    /// Whether this node or another is at a limit, or just below it.
    pub fn is_scarce(&self) -> bool {
        self.is_restricted || !self.full.is_empty() || self.accounts.iter().any(|it| it.level() > ROOM_LEVEL)
    }

    /// The bytes that must be freed to leave some room in every limit that covers a range.
    pub fn excess(&self, range: RangeId) -> usize {
        self.policies.limits_of(range).map(|index| self.accounts[index].above(ROOM_LEVEL)).max().unwrap_or(0)
    }

    /// This node's memory use in thousandths of its limit, if it has changed enough to be reported. A full node keeps reporting
    /// full until it has some headroom, so that the report does not flap.
    pub fn take_level(&mut self) -> Option<u16> {
        let (level, was) = (self.level(), self.reported >= FULL_LEVEL);
        let is = level >= FULL_LEVEL || was && level > ROOM_LEVEL;
        let level = if is { level.max(FULL_LEVEL) } else { level.min(FULL_LEVEL - 1) };
        (is != was || level.abs_diff(self.reported) >= FULL_LEVEL / 100).then(|| {
            self.reported = level;
            level
        })
    }

    pub fn gone(&self) -> RemovedKeys {
        self.gone
    }

    pub fn expired_fields(&self) -> u64 {
        self.expired_fields
    }

    /// How many keys of each scope this store's heads have evicted.
    pub fn evicted(&self) -> &BTreeMap<Scope, u64> {
        &self.evicted
    }

    #[inline]
    pub(super) fn count_expired(&mut self, keys: u64, fields: u64) {
        self.gone.expired += keys;
        self.expired_fields += fields;
    }

    pub(super) fn count_evicted(&mut self, range: RangeId, key: &[u8]) {
        self.gone.evicted += 1;
        *self.evicted.entry(self.policies.scope_of_key(range, key)).or_default() += 1;
    }

    /// Charges the change of a replica to the limits that cover its range.
    fn charge(&mut self, range: RangeId, before: Usage, after: Usage) {
        for index in self.policies.limits_of(range) {
            let account = &mut self.accounts[index];
            account.charge(before, after);
            self.is_due |= !self.awaits_allowance && account.is_report_due();
            self.is_restricted |= account.pressure() != Pressure::Open;
        }
    }

    /// Records the size of the search indexes.
    pub fn set_index_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.index_bytes, bytes);
        self.held = self.held + bytes - before;
        self.charge_node(before, bytes);
    }

    /// Charges memory that belongs to no range to `memory.max`.
    fn charge_node(&mut self, before: usize, after: usize) {
        let Some(account) = self.accounts.first_mut().filter(|account| account.quota() == Quota::Node) else { return };
        let [before, after] = [before, after].map(|bytes| Usage { bytes, ..Usage::default() });
        account.charge(before, after);
        self.is_due |= !self.awaits_allowance && account.is_report_due();
        self.is_restricted |= account.pressure() != Pressure::Open;
    }

    /// Whether a range may grow, with the node and the quota that decide it.
    #[inline(never)]
    fn pressure(&self, range: RangeId, shard: &Replication, me: NodeId) -> (Pressure, NodeId, Quota) {
        let accounts = self.policies.limits_of(range).map(|index| &self.accounts[index]);
        let own = accounts.map(|account| (account.pressure(), me, account.quota()));
        let own = own.fold((Pressure::Open, me, Quota::Node), Ord::max);
        let others = shard.chain().serving().filter_map(|holder| self.pressure_at(holder.node, range));
        others.fold(own, |worst, other| if other.0 > worst.0 { other } else { worst })
    }

    fn pressure_at(&self, node: NodeId, range: RangeId) -> Option<(Pressure, NodeId, Quota)> {
        if let Some(status) = self.statuses.get(&node) {
            let covering = [Quota::Node, Quota::Scope(self.policies.scope_of(range))];
            let closed = status.closed.iter().filter(|(quota, _)| covering.contains(quota));
            return closed.map(|(quota, pressure)| (*pressure, node, *quota)).max();
        }
        // The node's status is late, or its arbiter is stalled and evicts nothing.
        let pressure = if self.evicts() || self.is_compressing || self.mesh_may_make_room {
            Pressure::Wait
        } else {
            Pressure::Refuse
        };
        (self.full.get(&node)?.highest() >= FULL_LEVEL).then_some((pressure, node, Quota::Node))
    }
}

impl RangeData {
    /// Updates the store's memory accounting with this replica's current size. A copy loaded from the archive that is not in its
    /// chain counts as empty: it will soon be dropped or used, and no key should be evicted for it.
    #[inline]
    pub fn update_memory_use(&mut self, replication: &Replication, shared: &mut StoreContext) {
        if self.is_lent {
            return;
        }
        let bytes =
            if replication.is_spare_copy() { 0 } else { self.keyspace.bytes() + replication.copy().old_bytes(self.id) };
        let before = self.memory;
        self.memory.bytes = bytes;
        shared.memory.held = shared.memory.held + bytes - before.bytes;
        shared.memory.grown += bytes.saturating_sub(before.bytes) as u64;
        if !shared.memory.accounts.is_empty() {
            self.charge_memory(replication, before, shared);
        }
    }

    #[inline(never)]
    fn charge_memory(&mut self, replication: &Replication, before: Usage, shared: &mut StoreContext) {
        let memory = &mut shared.memory;
        // A value that a transaction stages has no key yet, but compression must keep up with it.
        let orphan_bytes = self.keyspace.orphan_bytes();
        memory.grown += orphan_bytes.saturating_sub(std::mem::replace(&mut self.orphan_bytes, orphan_bytes)) as u64;
        self.memory.has_candidates = replication.serves() && memory.policies.has_candidates(self.id, &self.keyspace);
        memory.charge(self.id, before, self.memory);
    }

    /// Charges this replica to the accounts, which [`Memory::adopt`] has cleared.
    pub fn recount_memory(&mut self, replication: &Replication, shared: &mut StoreContext) {
        self.charge_memory(replication, Usage::default(), shared);
    }

    /// Removes the replica from the store's memory use, before it is destroyed or moves to another worker.
    pub(super) fn release_memory(&mut self, shared: &mut StoreContext) {
        let before = std::mem::take(&mut self.memory);
        shared.memory.held -= before.bytes;
        shared.memory.charge(self.id, before, Usage::default());
    }

    /// The keys, for changes that no other replica sees. None while a script has them.
    pub fn local_keyspace(&mut self) -> Option<(RangeId, &mut Keyspace)> {
        (!self.is_lent).then_some((self.id, &mut self.keyspace))
    }

    /// The bytes of this replica that count toward the limits.
    pub fn charged_bytes(&self) -> usize {
        self.memory.bytes
    }
}

/// Whether a command that may need memory must not run yet. A direct one leaves even a refusal to the store's next step, which
/// may have fresher figures.
#[inline]
pub(super) fn waits_for_memory(
    replication: &Replication,
    range: RangeId,
    is_direct: bool,
    may_grow: impl FnOnce() -> bool,
    ctx: &mut Context,
) -> bool {
    let StoreContext { memory, env, .. } = &mut *ctx.shared;
    if !memory.is_restricted || !may_grow() {
        return false;
    }
    let (pressure, ..) = memory.pressure(range, replication, env.me);
    memory.has_waiters |= pressure == Pressure::Wait;
    pressure == Pressure::Wait || is_direct && pressure == Pressure::Refuse
}

/// The error for a command that may need memory, if a replica of the range has none to spare.
#[inline]
pub(super) fn refuse_growth(replication: &Replication, range: RangeId, ctx: &Context) -> Option<Reply> {
    let shared = &*ctx.shared;
    if !shared.memory.is_restricted {
        return None;
    }
    let (pressure, node, quota) = shared.memory.pressure(range, replication, shared.env.me);
    (pressure == Pressure::Refuse).then(|| out_of_memory(node, quota, shared))
}

#[cold]
fn out_of_memory(node: NodeId, quota: Quota, shared: &StoreContext) -> Reply {
    let node = shared.env.mesh.name_of(node);
    let scope = match quota {
        Quota::Node => return errors::out_of_memory(&node),
        Quota::Scope(Scope::Database(database)) => format!("database {database}"),
        Quota::Scope(Scope::Group(range)) => {
            let group = shared.env.mesh.dictionary().and_then(|dictionary| dictionary.groups().of_range(range));
            format!("group {}", group.map(|group| public_name(&group.name, range)).unwrap_or_default())
        }
    };
    errors::scope_out_of_memory(&scope, &node)
}
