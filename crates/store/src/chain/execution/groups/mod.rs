//! The replicas' part in key groups. `keyval_engine::commands::groups` explains how keys move, and docs/internals/protocol.md has the guards.
//!
//! - A range of database 0 runs a command only if its keys belong there and cannot be at their sources (guards K1 and K2).
//! - A head takes part in a transaction, or runs a command on all its keys, only under the sender's version of the table (guard K3).
//! - A listing ends only once the source's earlier writes are synced (guard K5).
//! - A replica serves no reads while its table is older than its head's.
//!
//! `view` is the adopted table, and `cleared` the keys that are known to be absent at their sources. `fence` checks commands, `cascade`
//! keeps a session in order behind a relocated command, `listing` serves the sweep, and `local` moves keys within a shard.
//! The last rule is replication's.

mod cascade;
mod cleared;
mod fence;
mod listing;
mod local;
mod view;

use keyval_dictionary::groups::RangeLoad;
use keyval_engine::commands::cross_range::{RangeStep, StepResult};
use keyval_engine::commands::{Args, Call, arg_list};
use keyval_faults::planted::{self, Bug};
use keyval_types::{NodeId, RangeId};

pub(crate) use cascade::Cascades;
pub(crate) use cleared::Cleared;
pub(super) use cleared::ClearedKeys;
pub(crate) use view::GroupView;

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::execute::{Blocked, Handled, Invocation, Operation, require};
use crate::chain::execution::{Executor, RangeData};
use keyval_replication::Replication;

/// What a range counts for the placement of key groups and heads.
#[derive(Clone, Debug, Default)]
pub(super) struct Traffic {
    /// See [`RangeLoad::multi_key`].
    multi_key: u64,
    /// In a packed mesh, or for a pinned or group range: the commands that each other node has forwarded in this epoch.
    forwarded: Vec<(NodeId, u64)>,
}

impl Traffic {
    pub fn begin_epoch(&mut self) {
        self.forwarded.clear();
    }
}

/// Whether a transaction's steps must be refused, because its coordinator maps keys by another table (guard K3).
pub(super) fn is_stale_coordinator(range: RangeId, version: u64, shared: &StoreContext) -> bool {
    shared.groups.differs_from(version, range) && !planted::is(Bug::GroupsUnchecked)
}

/// Remembers the keys that a transaction has found absent at their sources.
pub(super) fn note_cleared(range: RangeId, steps: &[RangeStep], results: &[StepResult], shared: &mut StoreContext) {
    for (step, result) in steps.iter().zip(results) {
        if let RangeStep::Cleared(keys) = step
            && !matches!(result, StepResult::Refused(_))
        {
            let arriving = keys.iter().filter(|key| shared.groups.is_arriving(key, range));
            arriving.for_each(|key| shared.cleared.insert(range, key));
        }
    }
}

impl Executor {
    /// Drops what the ranges of database 0 have promised under the previous version of the table
    /// (guard K3). The caller must have the shard settled.
    pub fn on_groups_changed(&mut self, replication: &mut Replication, ctx: &mut Context) {
        // No other range can write a key before this head has adopted a table that sends the key
        // there. In the middle of a split or merge, a range has watches although it has no head.
        let StoreContext { groups, watches, .. } = &mut *ctx.shared;
        for range in replication.ranges().iter().copied().filter(|range| groups.holds_zero(*range)) {
            watches.follow_keys(range, |key| Some(groups.range_of(key)).filter(|new| self.ranges.get(*new).is_some()));
        }
        if !planted::is(Bug::GroupsUnchecked) {
            self.locks.release_in(|range| groups.holds_zero(range));
        }
        // The keys of blocked clients may belong to other ranges now.
        let groups = groups.clone();
        self.release_waiters(replication, |caller| groups.holds_zero(caller.range), ctx);
    }

    /// Makes sure that the reply to the running request leaves only once all replicas know of this
    /// head's table. The reply may let another range create a key, for which a replica with an older
    /// table would go on answering that it is absent.
    pub(super) fn announce_groups(
        &mut self,
        replication: &mut Replication,
        range: RangeId,
        ctx: &mut Context,
    ) -> Result<(), Blocked> {
        let StoreContext { groups, env, .. } = &*ctx.shared;
        let version = groups.version();
        let is_needed =
            groups.is_moving() && groups.holds_zero(range) && env.replica_reads.may_be_served(ctx.instant());
        if is_needed && self.announced_groups != version {
            require(replication.accepts_writes(ctx))?;
            self.commit_internal(replication, range, Vec::new(), ctx);
            self.announced_groups = version;
        }
        Ok(())
    }

    /// Counts a command that has run.
    #[inline(always)]
    pub(super) fn count_traffic(&mut self, invocation: &Invocation<'_>, handled: Handled, shared: &mut StoreContext) {
        let range = invocation.range;
        if invocation.spans_shard
            || shared.groups.version() > 0 && handled == Handled::Done && uses_keys_together(invocation)
        {
            self.ranges[range].traffic.multi_key += 1;
        }
        if matches!(invocation.operation, Operation::Data(..)) {
            shared.count_command(range);
            if let Some(pending) = invocation.request {
                self.ranges[range].count_forwarded(pending.from, shared);
            }
        }
    }
}

/// Whether a command has several keys, or is a script or an `EXEC`.
#[inline(never)]
fn uses_keys_together(invocation: &Invocation<'_>) -> bool {
    match invocation.operation {
        Operation::Data(call, _) => call.command.work.is_compound || call.keys().nth(1).is_some(),
        Operation::Other(pending) if pending.kind.is_attempt() => {
            Call::new(Args(&arg_list(&pending.request.words))).is_some_and(|call| call.keys().count() > 1)
        }
        Operation::Other(_) | Operation::Participant => false,
    }
}

impl RangeData {
    /// Counts a data command that has run for a client of the node `from`, so that the head can follow its clients.
    #[inline]
    pub fn count_forwarded(&mut self, from: NodeId, shared: &StoreContext) {
        if from == shared.env.me || !(shared.groups.is_packed() || shared.groups.is_pinned(self.id)) {
            return;
        }
        match self.traffic.forwarded.iter_mut().find(|(node, _)| *node == from) {
            Some((_, total)) => *total += 1,
            None => self.traffic.forwarded.push((from, 1)),
        }
    }

    /// The totals of `count_forwarded`.
    pub fn forwarded_commands(&self) -> impl Iterator<Item = (RangeId, NodeId, u64)> {
        self.traffic.forwarded.iter().map(|(node, total)| (self.id, *node, *total))
    }

    /// The size and traffic of the range. None unless this replica is the head and has its keyspace at hand.
    pub fn load(&self, replication: &Replication, shared: &StoreContext) -> Option<RangeLoad> {
        (replication.is_head() && !self.is_lent).then(|| RangeLoad {
            range: self.id,
            keys: self.keyspace.len() as u64,
            bytes: self.keyspace.bytes() as u64,
            commands: shared.commands_by_range.get(usize::from(self.id.0)).copied().unwrap_or(0),
            multi_key: self.traffic.multi_key,
        })
    }
}
