//! The ranges of a shard replica, and which of them have work to do.
//!
//! A shard may have a thousand ranges, and a step concerns few of them. So a step settles only the
//! ranges that were touched, and those in which something waits.

use fixedbitset::FixedBitSet;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::{ReplicatedCommand, Write};
use keyval_messages::writes::WriteRef;
use keyval_types::RangeId;

use super::context::Context;
use super::execution::Execution;
use super::replication::range_map::{Others, RangeMap};
use super::replication::{Dataset, Replication};
use crate::store::Effect;

#[derive(Clone, Debug)]
#[repr(C)]
pub(crate) struct Ranges {
    pub executions: RangeMap<Execution>,
    /// The ranges that the next step must settle.
    due: RangeList,
    /// The ranges in which something other than a reply waits. Every step settles them.
    stalled: RangeList,
    /// The ranges in which replies wait for the commit point.
    replying: RangeList,
}

/// Positions of ranges without duplicates, in the order in which they were added.
#[derive(Clone, Debug, Default)]
struct RangeList {
    positions: Vec<usize>,
    members: FixedBitSet,
}

impl RangeList {
    #[inline]
    fn insert(&mut self, position: usize) {
        self.members.grow(position + 1);
        if !self.members.put(position) {
            self.positions.push(position);
        }
    }

    #[inline]
    fn drain(&mut self) -> impl Iterator<Item = usize> {
        self.positions.drain(..).inspect(|position| self.members.remove(*position))
    }

    #[inline]
    fn retain(&mut self, mut keep: impl FnMut(usize) -> bool) {
        self.positions.retain(|position| {
            let is_kept = keep(*position);
            self.members.set(*position, is_kept);
            is_kept
        });
    }
}

/// The other ranges of a shard, for a command that may use them.
pub(crate) struct Siblings<'a> {
    executions: Others<'a, Execution>,
    due: &'a mut RangeList,
}

impl Siblings<'_> {
    #[inline]
    pub fn get(&self, range: RangeId) -> Option<&Execution> {
        self.executions.get(range)
    }

    #[inline]
    pub fn get_mut(&mut self, range: RangeId) -> Option<&mut Execution> {
        self.executions.get_mut(range)
    }

    pub fn ranges(&self) -> impl Iterator<Item = RangeId> {
        self.executions.values().map(Execution::range)
    }

    /// Like [`Ranges::touch`], for any range of the shard. The caller sees to it that a step follows.
    #[inline]
    pub fn touch(&mut self, range: RangeId) {
        self.due.insert(self.executions.position(range));
    }
}

impl Ranges {
    /// One range, and all others.
    #[inline]
    pub fn split(&mut self, range: RangeId) -> Option<(&mut Execution, Siblings<'_>)> {
        let (execution, executions) = self.executions.split_mut(range)?;
        Some((execution, Siblings { executions, due: &mut self.due }))
    }

    pub fn new(executions: RangeMap<Execution>) -> Self {
        Self { executions, due: RangeList::default(), stalled: RangeList::default(), replying: RangeList::default() }
    }

    /// Has the shard's next step settle this range.
    #[inline]
    pub fn touch(&mut self, range: RangeId) {
        self.due.insert(self.executions.position(range));
    }

    pub fn touch_all(&mut self) {
        (0..self.executions.len()).for_each(|position| self.due.insert(position));
    }

    pub fn has_touched(&self) -> bool {
        !self.due.positions.is_empty()
    }

    /// Moves the ranges that this step must settle to `due`. Stalled ranges take turns to be first,
    /// so that none starves while the log has room for only some writes.
    pub fn take_due(&mut self, due: &mut Vec<RangeId>) {
        if self.stalled.positions.len() > 1 {
            self.stalled.positions.rotate_left(1);
        }
        self.due.drain().for_each(|position| self.stalled.insert(position));
        due.extend(self.stalled.drain().map(|position| self.executions.ranges()[position]));
    }

    /// Records what waits in a range that has been settled.
    #[inline]
    pub fn note_waiting(&mut self, range: RangeId) {
        let position = self.executions.position(range);
        let execution = &self.executions.values()[position];
        if execution.is_stalled() {
            self.stalled.insert(position);
        }
        if execution.waiting_replies() > 0 {
            self.replying.insert(position);
        }
    }

    /// Sends the replies that the commit point has released, in all ranges.
    pub fn send_replies(&mut self, replication: &mut Replication, ctx: &mut Context) {
        let executions = self.executions.values_mut();
        self.replying.retain(|position| {
            executions[position].send_replies(replication, ctx);
            executions[position].waiting_replies() > 0
        });
    }

    /// Sends the messages and invalidations of these ranges whose writes are clean, in the order of
    /// the log. A command on the shard leaves those for a key in another range than the key's.
    pub fn announce(&mut self, due: &[RangeId], replication: &mut Replication, ctx: &mut Context) {
        let mut released = Vec::new();
        due.iter().for_each(|range| self.executions[*range].release_announcements(&mut released, replication, ctx));
        released.sort_by_key(|(sequence, ..)| *sequence);
        let mut released = released.into_iter().peekable();
        while let Some(&(_, range, _)) = released.peek() {
            let run = std::iter::from_fn(|| released.next_if(|(_, next, _)| *next == range));
            ctx.effects.push(Effect::Announce(range, run.map(|(.., announcement)| announcement).collect()));
        }
    }

    /// Whether a reply waits in any range.
    pub fn has_waiting_replies(&self) -> bool {
        self.replying.positions.iter().any(|position| self.executions.values()[*position].waiting_replies() > 0)
    }

    /// Whether anything of a client waits in any range.
    pub fn has_waiting(&self) -> bool {
        !self.stalled.positions.is_empty() || self.has_waiting_replies()
    }
}

impl Dataset for Ranges {
    #[inline]
    fn keyspace(&self, range: RangeId) -> &Keyspace {
        self.executions[range].keyspace()
    }

    fn keyspace_mut(&mut self, range: RangeId) -> &mut Keyspace {
        // Settling updates the memory use.
        self.touch(range);
        self.executions[range].keyspace_mut()
    }

    #[inline]
    fn is_lent(&self, range: RangeId) -> bool {
        self.executions[range].is_lent()
    }

    #[inline]
    fn apply(&mut self, replication: &Replication, range: RangeId, write: WriteRef<'_>, ctx: &mut Context) {
        self.executions[range].apply_forwarded(replication, write, ctx);
    }

    fn replay(&mut self, range: RangeId, command: &ReplicatedCommand, ctx: &Context) -> Option<Write> {
        self.executions[range].replay(command, ctx)
    }
}
