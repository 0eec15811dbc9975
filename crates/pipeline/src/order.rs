//! The order of a connection's commands for different ranges (`client.ordering`, guard G31 in docs/internals/protocol.md).
//!
//! Each unfinished command has a *stage*, and a stage starts when all earlier ones are answered. A command is never in an earlier
//! stage than one before it for the same range. Within one stage, the routes keep the order of each range.
//!
//! This is the only place that orders commands across ranges. A router, a head and a coordinator keep the order of one range each.
//!
//! In strict order, consecutive commands share a stage if they are for one range. Several short stages
//! go to the coordinator as one *series*, which takes effect at one instant.
//!
//! A transaction for the coordinator may touch any key. So it starts after all earlier commands, in a stage that only such transactions
//! share. The batch accepts no other command behind it. A request for a whole shard is placed likewise,
//! and other commands follow it in a later stage.
//!
//! A store runs the raw commands for a shard in their order, and stops at the first that it declines.
//! For those, the shard counts as one range.
//!
//! A script may escape, and then runs later and on any range. Its head hands back the commands behind it (guard K2), but other heads
//! cannot. So behind a script for a key group or a pinned database, only the commands for that range share its stage (guard K7).

use bytes::Bytes;
use keyval_dispatch::{lookup, precedence};
use keyval_engine::commands::Precedence;
use keyval_faults::planted::{self, Bug};
use keyval_types::{Address, RangeId, ShardId};

/// A series takes about as much work as this many stages, and the time of one or two.
pub(crate) const MIN_SERIES_STAGES: usize = 4;

/// Which earlier commands of its connection a command waits for, besides those for its own range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ordering {
    /// The writes of lower [`Precedence`]s.
    Causal,
    /// All.
    #[default]
    Strict,
    /// None.
    Slot,
}

/// The precedence of a request's command.
pub(crate) fn precedence_of(words: &[Bytes]) -> Precedence {
    words.first().and_then(|name| lookup(name)).map_or(Precedence::Value, precedence)
}

/// What the order depends on of a command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Access {
    pub precedence: Precedence,
    /// For a raw command of [`Extent::Shard`], the first range of the shard.
    pub to: Address,
    pub writes: bool,
    pub extent: Extent,
}

/// Which commands a command's route keeps in order with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Those for its range.
    Range,
    /// The raw commands for its shard, which has several ranges.
    Shard,
    /// The requests that are addressed as it is, although it may use other ranges: it is a request
    /// for a coordinator or for a whole shard.
    Spanning,
}

impl Access {
    /// The access of a raw command whose first key is in `range`. `shard` is present if it may use others.
    #[inline(always)]
    pub fn raw(precedence: Precedence, range: RangeId, shard: Option<ShardId>, writes: bool) -> Self {
        match shard {
            Some(shard) => Self { precedence, to: shard.first_range().into(), writes, extent: Extent::Shard },
            None => Self { precedence, to: range.into(), writes, extent: Extent::Range },
        }
    }
}

/// The stages of a connection's unfinished commands.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stages {
    /// It changes only while no command is unfinished.
    pub ordering: Ordering,
    /// The last stage. None if no command is unfinished.
    last: Option<u16>,
    /// Present if all commands of that stage are for one range.
    only_to: Option<Address>,
    /// The last stage that has writes of values, and the last that has writes of references.
    writes: [Option<LastWrites>; 2],
    /// The last stage of each range that has commands beyond stage 0.
    late: Vec<(Address, u16)>,
    /// The range and the stage of the last script that the commands for other ranges wait for.
    script: Option<(Address, u16)>,
    /// The range and the stage of the last request of [`Extent::Spanning`].
    spanning: Option<(Address, u16)>,
}

#[derive(Clone, Copy, Debug)]
struct LastWrites {
    stage: u16,
    /// Present if all these writes are for one range. A command for that range follows them without a stage of its own.
    only_to: Option<Address>,
}

impl Stages {
    pub fn new(ordering: Ordering) -> Self {
        Self { ordering, ..Self::default() }
    }

    /// The earliest stage for the next command.
    #[inline]
    pub fn stage_of(&self, access: Access) -> u16 {
        let Some(last) = self.last else { return 0 };
        let stage = match self.ordering {
            Ordering::Slot => 0,
            Ordering::Strict if self.only_to == Some(access.to) => last,
            Ordering::Strict if last == 0 && planted::is(Bug::ShardOvertakes) => last,
            Ordering::Strict => last.saturating_add(1),
            Ordering::Causal if last == 0 && access.precedence == Precedence::Value => 0,
            Ordering::Causal => self.causal_stage(access),
        };
        let stage = stage.max(self.behind_script(access.to));
        match access.extent {
            Extent::Spanning if self.spanning == Some((access.to, last)) => stage.max(last),
            Extent::Spanning => last.saturating_add(1),
            Extent::Range | Extent::Shard => self.spanning.map_or(stage, |(_, own)| stage.max(own.saturating_add(1))),
        }
    }

    /// The range to which the requests of the last stage are addressed, if they are for a whole shard.
    pub fn open_shard(&self) -> Option<RangeId> {
        let (to, stage) = self.spanning?;
        to.range().filter(|_| self.last == Some(stage))
    }

    /// The earliest stage in which a command for this range cannot overtake a script.
    #[inline]
    fn behind_script(&self, to: Address) -> u16 {
        self.script.map_or(0, |(own, stage)| stage.saturating_add(u16::from(own != to)))
    }

    /// The earliest stage for a next command that may use any range.
    pub fn stage_of_barrier(&self, access: Access) -> u16 {
        self.stage_of(access).max(self.last.unwrap_or(0))
    }

    /// The earliest stage that starts when all unfinished commands are answered.
    pub fn after_all(&self) -> u16 {
        self.last.map_or(0, |last| last.saturating_add(1))
    }

    fn causal_stage(&self, Access { precedence, to, .. }: Access) -> u16 {
        let is_skipped = precedence == Precedence::Reference && planted::is(Bug::StageSkipped);
        let after = |writes: &LastWrites| writes.stage + u16::from(writes.only_to != Some(to) && !is_skipped);
        let of_range = self.late.iter().find(|(late, _)| *late == to).map(|(_, stage)| *stage);
        self.writes[..precedence as usize].iter().flatten().map(after).chain(of_range).max().unwrap_or(0)
    }

    /// Records an unfinished command.
    #[inline]
    pub fn add(&mut self, Access { precedence, to, writes, extent }: Access, stage: u16) {
        self.only_to = Some(to).filter(|_| self.last < Some(stage) || self.only_to == Some(to));
        self.last = self.last.max(Some(stage));
        if extent == Extent::Spanning {
            self.spanning = Some((to, stage));
        }
        if self.ordering != Ordering::Causal {
            return;
        }
        if writes && let Some(last) = self.writes.get_mut(precedence as usize) {
            match last {
                Some(last) if last.stage > stage => {}
                Some(last) if last.stage == stage => last.only_to = last.only_to.filter(|only| *only == to),
                _ => *last = Some(LastWrites { stage, only_to: Some(to) }),
            }
        }
        if stage > 0 {
            match self.late.iter_mut().find(|(late, _)| *late == to) {
                Some((_, last)) => *last = stage.max(*last),
                None => self.late.push((to, stage)),
            }
        }
    }

    /// Makes later commands for other ranges wait for the script that was just added, unless all commands have finished.
    pub fn hold_behind_script(&mut self, to: Address, stage: u16) {
        self.script = self.last.map(|_| (to, stage.max(self.behind_script(to))));
    }

    /// Records that all commands have finished.
    #[inline]
    pub fn clear(&mut self) {
        if self.last.is_some() {
            *self = Self::new(self.ordering);
        }
    }
}

/// A write that has failed for lack of a head. The commands that rely on it are refused if the client has sent them without knowing that.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    /// The lowest precedence of a failed write.
    pub precedence: Precedence,
    /// The position of the last failed write, until its batch is done.
    pub place: Option<u32>,
    /// The driver has yet to take in all the input that has arrived.
    pub is_new: bool,
    /// The input from before the failure has ended, except for one command that had partly arrived.
    pub is_ending: bool,
}

impl Failure {
    /// The failure after a write of this precedence has failed too. None if no command relies on such a write.
    pub fn after(earlier: Option<Self>, (place, precedence): (u32, Precedence), ordering: Ordering) -> Option<Self> {
        let matters = ordering == Ordering::Strict || ordering == Ordering::Causal && precedence < Precedence::Signal;
        let precedence = earlier.map_or(precedence, |earlier| earlier.precedence.min(precedence));
        let place = earlier.and_then(|earlier| earlier.place).max(Some(place));
        let is_kept = matters && !planted::is(Bug::FailureForgotten);
        is_kept.then_some(Self { precedence, place, is_new: true, is_ending: false }).or(earlier)
    }

    pub fn refuses(self, precedence: Precedence, ordering: Ordering) -> bool {
        ordering == Ordering::Strict || precedence > self.precedence
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn write(name: &str, range: u16) -> Access {
        Access {
            precedence: precedence_of(&[Bytes::copy_from_slice(name.as_bytes())]),
            to: RangeId(range).into(),
            writes: true,
            extent: Extent::Range,
        }
    }

    fn stages(ordering: Ordering, commands: &[Access]) -> Vec<u16> {
        let mut stages = Stages::new(ordering);
        let add = |access: &Access| {
            let stage = stages.stage_of(*access);
            stages.add(*access, stage);
            stage
        };
        commands.iter().map(add).collect()
    }

    #[test]
    fn a_bulk_load_of_values_references_and_signals_takes_three_stages() {
        let commands: Vec<_> =
            (0..3).flat_map(|job| [write("HSET", job), write("LPUSH", 8), write("DEL", 9)]).collect();
        assert_eq!(stages(Ordering::Causal, &commands), [0, 1, 2, 0, 1, 2, 0, 1, 2]);
        assert_eq!(stages(Ordering::Strict, &commands), [0, 1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(stages(Ordering::Slot, &commands), [0; 9]);
    }

    #[test]
    fn strict_order_begins_a_stage_only_where_the_range_changes() {
        let commands = [write("set", 1), write("del", 1), write("set", 2), write("set", 2), write("set", 1)];
        assert_eq!(stages(Ordering::Strict, &commands), [0, 0, 1, 1, 2]);
    }

    #[test]
    fn commands_of_one_kind_or_for_one_range_take_one_stage() {
        assert_eq!(stages(Ordering::Causal, &[write("lpush", 1), write("sadd", 2), write("xadd", 3)]), [0; 3]);
        assert_eq!(stages(Ordering::Causal, &[write("set", 1), write("lpush", 1), write("exec", 1)]), [0; 3]);
    }

    #[test]
    fn cross_range_transactions_follow_all_commands_and_share_a_stage_only_with_each_other() {
        let spanning = Access {
            to: Address::Coordinator(keyval_types::Database::ZERO),
            extent: Extent::Spanning,
            ..write("mset", 0)
        };
        for ordering in [Ordering::Causal, Ordering::Slot] {
            let commands = [write("set", 1), write("set", 2), spanning, spanning];
            assert_eq!(stages(ordering, &commands), [0, 0, 1, 1]);
            assert_eq!(stages(ordering, &commands[2..]), [0, 0]);
        }
    }

    #[test]
    fn requests_for_a_shard_share_a_stage_only_if_they_share_a_queue() {
        let whole = |name, range| Access { extent: Extent::Spanning, ..write(name, range) };
        let commands = [write("set", 1), whole("mset", 1), whole("del", 1), whole("mset", 2), write("set", 2)];
        for ordering in [Ordering::Causal, Ordering::Slot] {
            assert_eq!(stages(ordering, &commands), [0, 1, 1, 2, 3]);
        }
    }

    proptest! {
        #[test]
        fn a_command_follows_lower_writes_and_its_own_range(
            commands in vec((select(&["set", "lpush", "del"][..]), 0..5_u16, any::<bool>()), 0..40),
        ) {
            let commands: Vec<_> = commands.into_iter().map(|(name, range, writes)| Access { writes, ..write(name, range) }).collect();
            let staged: Vec<_> = commands.iter().zip(stages(Ordering::Causal, &commands)).collect();
            for (index, (later, later_stage)) in staged.iter().enumerate() {
                for (earlier, stage) in &staged[..index] {
                    let is_relied_on = earlier.writes && earlier.precedence < later.precedence;
                    let is_in_order = if earlier.to == later.to { stage <= later_stage } else { !is_relied_on || stage < later_stage };
                    prop_assert!(is_in_order, "{staged:?}");
                }
            }
        }
    }
}
