//! The commands on a whole sharded database inside a transaction or script. Each locks every range that it looks at.

use std::collections::BTreeSet;

use keyval_messages::client::Reply;
use keyval_types::{Database, RangeId};
use twox_hash::XxHash3_64;

use super::executor::{Command, Executor};
use super::failure::{Failure, malformed};
use super::parts::owned;
use super::protocol::Step;
use super::split::join_replies;
use crate::commands::groups::{GroupTable, Locator, ScanOrder};
use crate::commands::scan::{Scan, parse_cursor};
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

    /// `COUNTSLOTS ranges`, with two bytes for each sharded range.
    pub(super) fn count_slots(&self, ranges: &[RangeId]) -> Result<Reply, Failure> {
        let (sharded, map) = (self.layout.sharded, self.layout.locator(Database::ZERO));
        let own: BTreeSet<RangeId> = ranges.iter().copied().collect();
        let step = |range: RangeId| match usize::from(range.0) < sharded {
            true => Step::Command { arguments: vec!["DBSIZE".into()], needs_memory: false, is_scripted: false },
            false => Step::CountSlots { sharded: sharded as u16, ranges: own.clone() },
        };
        let asked = map.ranges().filter(|range| usize::from(range.0) >= sharded || own.contains(range));
        join_replies(self.replies(asked.map(|range| (range, step(range))).collect())?, Join::Sum)
    }

    /// One of the keys that the ranges have chosen.
    fn choose(&self, mut keys: Vec<Reply>) -> Reply {
        keys.retain(|key| *key != Reply::Null);
        let random = XxHash3_64::oneshot_with_seed(self.now.instant.0, &[]) as usize;
        random.checked_rem(keys.len()).map_or(Reply::Null, |index| keys.swap_remove(index))
    }

    /// The cursor is that of a `SCAN` outside a transaction.
    fn scan(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        let mut scan = match Scan::parse(command.call.args) {
            Ok(scan) => scan,
            Err(error) => return Ok(error.into()),
        };
        let order = ScanOrder::new(map, self.layout.groups.map_or(0, GroupTable::departures));
        let (ranges, (first, position)) = (order.ranges(), order.resolve(scan.cursor));
        scan.cursor = position;
        let (mut index, mut found) = (first, Vec::new());
        while index < ranges.len() && found.len() < scan.count {
            let step = match self.reply(ranges[index], command.step(scan.to_arguments()))? {
                Reply::Array(step) => step,
                error => return Ok(error),
            };
            let Ok([Reply::Bulk(cursor), Reply::Array(keys)]) = <[Reply; 2]>::try_from(step) else {
                return Err(malformed());
            };
            found.extend(keys);
            scan.cursor = parse_cursor(&cursor).map_err(|_| malformed())?;
            if scan.cursor != 0 {
                break;
            }
            index += 1;
        }
        let cursor = if index < ranges.len() { order.cursor(index, scan.cursor) } else { 0 };
        Ok(Reply::Array(vec![Reply::text(cursor.to_string()), Reply::Array(found)]))
    }
}
