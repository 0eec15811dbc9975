//! The errors of commands that a fault of the disks rules out (guards D4 and D5 in docs/internals/protocol.md).

use keyval_messages::client::Reply;
use keyval_replication::{MAX_UNSYNCED_AGE, Replication};
use keyval_types::RangeId;

use super::execute::{Invocation, Operation};
use super::request::RequestKind;
use crate::chain::context::{Context, StoreContext};

/// Whether the shard refuses writes, because none of its archives keeps up. A large value may take them longer.
#[inline(always)]
pub(super) fn refuses_writes(replication: &Replication, ctx: &Context) -> bool {
    replication.are_archives_stalled(ctx.instant())
        && ctx.shared.large_transfers.until_in(replication.chain()) <= ctx.instant()
}

#[cold]
pub(super) fn stalled_archives(replication: &Replication, shared: &StoreContext) -> Reply {
    let names: Vec<String> = replication.chain().serving().map(|it| shared.env.mesh.name_of(it.node)).collect();
    let place = if shared.env.limits.shared { "database" } else { "disk" };
    Reply::error(format!(
        "MISCONF writes are refused, because the archive's {place} is full, failing or stalled on {}: nothing was synced for \
         {MAX_UNSYNCED_AGE:?}; `keyval ctl status` has the cause",
        names.join(" and "),
    ))
}

#[cold]
pub(super) fn damaged_range(range: RangeId) -> Reply {
    Reply::error(damage_text(range))
}

/// The text of the error for a command on a damaged range.
pub(crate) fn damage_text(range: RangeId) -> String {
    format!(
        "DAMAGED no archive had an intact copy of range {range}; run `keyval ctl accept-loss`, and then restore a backup"
    )
}

impl Invocation<'_> {
    /// Whether the command may run on a damaged range: a flush, and the requests that only count or watch keys.
    pub(super) fn ignores_damage(&self) -> bool {
        match self.operation {
            Operation::Data(call, _) => self.writes && !call.command.is_keyed() && !call.command.work.is_compound,
            Operation::Other(pending) => !matches!(pending.kind, RequestKind::Follow),
            Operation::Participant => false,
        }
    }
}

/// The error for a command whose ranges are known beforehand. The gate checks the further ranges of one that spans its shard.
#[inline(always)]
pub(super) fn refusal(replication: &Replication, invocation: &Invocation<'_>, ctx: &Context) -> Option<Reply> {
    let damaged = ctx.shared.env.mesh.damaged_ranges();
    if !damaged.is_empty() && !invocation.ignores_damage() {
        let ranges = replication.ranges().iter().skip_while(|range| **range != invocation.range);
        if let Some(range) = ranges.take(1 + usize::from(invocation.following)).find(|range| damaged.contains(range)) {
            return Some(damaged_range(*range));
        }
    }
    (invocation.writes && refuses_writes(replication, ctx)).then(|| stalled_archives(replication, ctx.shared))
}
