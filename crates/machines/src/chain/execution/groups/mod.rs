//! The replicas' part in key groups. `keyval_engine::commands::groups` explains how keys move, and docs/internals/protocol.md has the guards.
//!
//! - A range of database 0 runs a command only if its keys belong there and cannot be at their sources (guards K1 and K2).
//! - A head takes part in a transaction, or runs a command on all its keys, only under the sender's version of the table (guard K3).
//! - A replica serves no reads while its table is older than its head's.
//! - While keys move, the records of transactions are acknowledged only once they are durable (guard K5).
//!
//! `view` is the adopted table, and `cleared` the keys that are known to be absent at their sources. `fence` checks commands, `cascade`
//! keeps a session in order behind a relocated command, `listing` serves the sweep, and `local` moves keys within a shard.
//! The last two rules are replication's.

mod cascade;
mod cleared;
mod fence;
mod listing;
mod local;
mod view;

use keyval_engine::commands::cross_range::{Step, StepResult};
use keyval_faults::planted::{self, Bug};
use keyval_types::{NodeId, RangeId};

pub(crate) use cascade::Cascades;
pub(crate) use cleared::Cleared;
pub(super) use cleared::ClearedKeys;
pub(super) use fence::object;
pub(crate) use view::GroupView;

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::Execution;
use crate::chain::replication::Replication;
use keyval_control::groups::RangeLoad;

/// What one replica keeps for key groups.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupState {
    /// At the head: the newest version under which it has made a write in this epoch only to send that version.
    announced: u64,
    /// See [`RangeLoad::multi_key`].
    multi_key: u64,
    /// In a packed mesh, or for a pinned or group range: the commands that each other node has forwarded in this epoch.
    forwarded: Vec<(NodeId, u64)>,
}

impl GroupState {
    /// Starts an epoch.
    pub fn reset(&mut self) {
        self.announced = 0;
        self.forwarded.clear();
    }
}

impl Execution {
    /// Drops what a range of database 0 has promised under the previous version of the table (guard K3). Returns whether the caller
    /// must call `settle`.
    pub fn on_groups_changed(&mut self, replication: &mut Replication, ctx: &mut Context) -> bool {
        if !ctx.shared.groups.holds_zero(self.range) {
            return false;
        }
        // No other range can write a key before this head has adopted a table that sends the key there. In the middle of a split or
        // merge, a range has watches although it has no head.
        let StoreContext { groups, watches, .. } = &mut *ctx.shared;
        watches.forget_departed(self.range, |key| groups.range_of(key) == self.range);
        if !replication.is_head() {
            return false;
        }
        if !planted::is(Bug::GroupsUnchecked) {
            self.locks.release_all();
        }
        self.wake_all_waiters(replication, ctx);
        true
    }

    /// Whether a transaction's steps must be refused, because its coordinator maps keys by another table (guard K3).
    pub(super) fn is_stale_coordinator(&self, version: u64, shared: &StoreContext) -> bool {
        shared.groups.differs_from(version, self.range) && !planted::is(Bug::GroupsUnchecked)
    }

    /// Makes sure that the reply to the running request leaves only once all replicas know of this head's table. The reply may let
    /// another range create a key, for which a replica with an older table would go on answering that it is absent. Returns false if the
    /// request has to wait.
    pub(super) fn announce_groups(&mut self, replication: &mut Replication, ctx: &mut Context) -> bool {
        let StoreContext { groups, replica_reads, .. } = &*ctx.shared;
        let version = groups.version();
        let is_needed =
            groups.is_moving() && groups.holds_zero(self.range) && replica_reads.may_be_served(ctx.instant());
        if !is_needed || self.groups.announced == version {
            return true;
        }
        if !replication.accepts_writes(ctx) {
            return false;
        }
        self.commit_internal(replication, Vec::new(), ctx);
        self.groups.announced = version;
        true
    }

    /// Remembers the keys that a transaction has found absent at their sources.
    pub(super) fn note_cleared(&self, steps: &[Step], results: &[StepResult], shared: &mut StoreContext) {
        for (step, result) in steps.iter().zip(results) {
            if let Step::Cleared(keys) = step
                && !matches!(result, StepResult::Refused(_))
            {
                let arriving = keys.iter().filter(|key| shared.groups.is_arriving(key, self.range));
                arriving.for_each(|key| shared.cleared.insert(self.range, key));
            }
        }
    }

    /// Counts a data command that has run for a client of the node `from`, so that the head can follow its clients.
    #[inline]
    pub fn count_forwarded(&mut self, from: NodeId, shared: &StoreContext) {
        if from == shared.me || !(shared.groups.is_packed() || shared.databases.is_pinned(self.range)) {
            return;
        }
        match self.groups.forwarded.iter_mut().find(|(node, _)| *node == from) {
            Some((_, total)) => *total += 1,
            None => self.groups.forwarded.push((from, 1)),
        }
    }

    /// Counts a data command that has run on the whole shard.
    #[inline]
    pub(super) fn count_multi_key(&mut self) {
        self.groups.multi_key += 1;
    }

    /// The totals of `count_forwarded`.
    pub fn forwarded_commands(&self) -> impl Iterator<Item = (RangeId, NodeId, u64)> {
        self.groups.forwarded.iter().map(|(node, total)| (self.range, *node, *total))
    }

    /// The size and traffic of the range. None unless this replica is the head and has its keyspace at hand.
    pub fn load(&self, replication: &Replication, shared: &StoreContext) -> Option<RangeLoad> {
        (replication.is_head() && !self.is_lent()).then(|| RangeLoad {
            range: self.range,
            keys: self.keyspace.len() as u64,
            bytes: self.keyspace.bytes() as u64,
            commands: shared.commands_by_range.get(usize::from(self.range.0)).copied().unwrap_or(0),
            multi_key: self.groups.multi_key,
        })
    }
}
