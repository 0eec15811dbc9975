//! The commands on a whole sharded database inside a transaction or script. Each locks every range that it looks at.

use std::collections::BTreeSet;

use keyval_messages::client::Reply;
use keyval_types::{Database, RangeId};
use twox_hash::XxHash3_64;

use super::executor::{Command, Executor};
use super::failure::{Failure, malformed};
use super::parts::owned;
use super::protocol::RangeStep;
use super::split::join_replies;
use crate::commands::groups::{GroupTable, Locator, RuleState, ScanOrder};
use crate::commands::scan::Scan;
use crate::commands::{Join, Route, errors};

impl Executor<'_> {
    pub(super) fn on_whole_database(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        let entry = command.call.command;
        let ranges: Vec<RangeId> = match entry.name {
            "flushall" => (0..self.ranges_in_use.get()).map(RangeId).collect(),
            _ => map.ranges().collect(),
        };
        self.whereabouts.borrow_mut().distrust_absences();
        let everywhere =
            || self.replies(ranges.iter().map(|range| (*range, command.step(owned(&command.call.args)))).collect());
        match entry.work.route {
            _ if entry.group == "cluster" => Ok(errors::not_in_transaction(entry.name)),
            Route::Every(_) if entry.name == "randomkey" => Ok(self.choose(everywhere()?)),
            Route::Every(join) => join_replies(everywhere()?, join),
            _ => self.scan(command, map),
        }
    }

    /// Counts the keys of database 0 while some move: all, or those in the slots of some sharded ranges.
    ///
    /// Every move of a key needs a lock in the range of its group. So a count that `is_alone` in its attempt locks only the groups
    /// with moving rules. Like a `DBSIZE` at any other time, it then asks the other ranges one by one, and holds up no write to them.
    pub(super) fn count_keys(&self, slots: Option<&[RangeId]>, is_alone: bool) -> Result<Reply, Failure> {
        let sharded = self.layout.sharded;
        let map = self.layout.locator(Database::ZERO);
        let own: Option<BTreeSet<RangeId>> = slots.map(|ranges| ranges.iter().copied().collect());
        let is_sharded = |range: RangeId| usize::from(range.0) < sharded;
        let is_locked = |range: &RangeId| {
            let group = map.groups().and_then(|table| table.of_range(*range));
            !is_alone || group.is_some_and(|group| group.rules.iter().any(|rule| rule.state != RuleState::Settled))
        };
        let step = |range: RangeId| match &own {
            Some(own) if !is_sharded(range) => RangeStep::CountSlots { sharded: sharded as u16, ranges: own.clone() },
            _ if is_locked(&range) => {
                RangeStep::Command { arguments: vec!["DBSIZE".into()], needs_memory: false, is_scripted: false }
            }
            _ => RangeStep::CountKeys,
        };
        let asked =
            map.ranges().filter(|range| !is_sharded(*range) || own.as_ref().is_none_or(|own| own.contains(range)));
        let (locked, others): (Vec<RangeId>, Vec<RangeId>) = asked.partition(is_locked);
        self.require_certainty()?;
        let mut counts = Vec::new();
        for ranges in [locked, others] {
            counts.extend(self.replies(ranges.into_iter().map(|range| (range, step(range))).collect())?);
        }
        join_replies(counts, Join::Sum)
    }

    /// One of the keys that the ranges have chosen.
    fn choose(&self, mut keys: Vec<Reply>) -> Reply {
        keys.retain(|key| *key != Reply::Null);
        let random = XxHash3_64::oneshot_with_seed(self.now.instant.0, &[]) as usize;
        random.checked_rem(keys.len()).map_or(Reply::Null, |index| keys.swap_remove(index))
    }

    /// The cursor is that of a `SCAN` outside a transaction.
    fn scan(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        let scan = match Scan::parse(command.call.args) {
            Ok(scan) => scan,
            Err(error) => return Ok(error.into()),
        };
        let order = ScanOrder::new(map, self.layout.groups.map_or(0, GroupTable::departures));
        scan.across(&order, |range, arguments| self.reply(range, command.step(arguments)))?.ok_or_else(malformed)
    }
}
