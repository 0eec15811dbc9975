//! The commands on a whole database, as a transaction of their own or inside one. Each locks every range that it looks at.
//!
//! In a script of the cluster port they cover the slots of one node, including the keys of those slots that are in groups.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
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

/// `KEYS` examines about this many keys in one round, so that the heads serve reads in between.
const KEYS_PER_ROUND: usize = 16 << 10;

/// The first round visits all ranges, and so finds the keys of a small database at once.
const MIN_KEYS_PER_RANGE: usize = 64;

/// How many ranges each later round visits.
const RANGES_PER_ROUND: usize = 16;

impl Executor<'_> {
    pub(super) fn on_whole_database(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        let entry = command.call.command;
        let mut ranges: Vec<RangeId> = match entry.name {
            "flushall" => (0..self.ranges_in_use.get()).map(RangeId).collect(),
            _ => map.ranges().collect(),
        };
        ranges.retain(|range| self.may_have_visible_keys(*range));
        self.whereabouts.borrow_mut().distrust_absences();
        let ask = |ranges: &[RangeId]| {
            self.replies(ranges.iter().map(|range| (*range, command.step(owned(&command.call.args)))).collect())
        };
        match entry.work.route {
            _ if entry.group == "cluster" => Ok(errors::not_in_transaction(entry.name)),
            Route::Every(_) if entry.name == "randomkey" => Ok(self.choose(ask(&ranges)?)),
            Route::Every(_) if entry.name == "keys" => Ok(self.without_hidden_keys(self.list_keys(command, ranges)?)),
            Route::Every(_) if entry.name == "dbsize" && self.visible_ranges.is_some() => {
                self.count_keys(self.visible_ranges.unwrap_or_default(), false)
            }
            Route::Every(join) if entry.writes() && self.visible_ranges.is_some() => {
                let (groups, whole): (Vec<RangeId>, Vec<RangeId>) = ranges.iter().partition(|it| self.is_group(**it));
                let reply = join_replies(ask(&whole)?, join)?;
                if reply == Reply::ok() {
                    groups.into_iter().try_for_each(|group| self.delete_visible_keys(command, group))?;
                }
                Ok(reply)
            }
            Route::Every(join) => join_replies(ask(&ranges)?, join),
            _ => self.scan(command, map),
        }
    }

    /// Runs `KEYS` as rounds of `SCAN`, so that no step takes long, however large its range is.
    fn list_keys(&self, command: Command<'_>, ranges: Vec<RangeId>) -> Result<Reply, Failure> {
        self.require_certainty()?;
        let pattern = Bytes::copy_from_slice(command.call.args[1]);
        let mut open: VecDeque<(RangeId, Bytes)> = ranges.into_iter().map(|range| (range, "0".into())).collect();
        let mut width = open.len();
        let mut keys = Vec::new();
        while !open.is_empty() {
            let visited: Vec<_> = open.drain(..width.min(open.len())).collect();
            let count = Bytes::from((KEYS_PER_ROUND / visited.len()).max(MIN_KEYS_PER_RANGE).to_string());
            let scan = |(range, cursor): &(RangeId, Bytes)| {
                let options = ["COUNT".into(), count.clone(), "MATCH".into(), pattern.clone()];
                (*range, command.step(["SCAN".into(), cursor.clone()].into_iter().chain(options).collect()))
            };
            for ((range, _), reply) in visited.iter().zip(self.replies(visited.iter().map(scan).collect())?) {
                let Reply::Array(page) = reply else { return Ok(reply) };
                let Ok([Reply::Bulk(cursor), Reply::Array(found)]) = <[Reply; 2]>::try_from(page) else {
                    return Err(malformed());
                };
                keys.extend(found);
                open.extend((cursor != "0").then_some((*range, cursor)));
            }
            width = RANGES_PER_ROUND;
        }
        Ok(Reply::Array(keys))
    }

    fn is_group(&self, range: RangeId) -> bool {
        self.layout.groups.is_some_and(|table| table.of_range(range).is_some())
    }

    fn may_have_visible_keys(&self, range: RangeId) -> bool {
        self.visible_ranges.is_none_or(|visible| visible.binary_search(&range).is_ok() || self.is_group(range))
    }

    /// Whether an item of a reply is a key of database 0 in another node's slot.
    fn is_hidden(&self, item: &Reply) -> bool {
        let (Some(visible), Reply::Bulk(key)) = (self.visible_ranges, item) else { return false };
        visible.binary_search(&RangeId::of_key(key, self.layout.sharded)).is_err()
    }

    fn without_hidden_keys(&self, mut reply: Reply) -> Reply {
        if let Reply::Array(keys) = &mut reply {
            keys.retain(|key| !self.is_hidden(key));
        }
        reply
    }

    fn delete_visible_keys(&self, flush: Command<'_>, group: RangeId) -> Result<(), Failure> {
        let listed = self.reply(group, flush.step(vec!["KEYS".into(), "*".into()]))?;
        let keys = match self.without_hidden_keys(listed) {
            Reply::Array(keys) => keys,
            error @ Reply::Error(_) => return Err(Failure::Refused(error)),
            // A guess.
            _ => Vec::new(),
        };
        let mut arguments = vec![Bytes::from("UNLINK")];
        arguments.extend(keys.into_iter().filter_map(|key| if let Reply::Bulk(key) = key { Some(key) } else { None }));
        if arguments.len() > 1 {
            self.reply(group, flush.step(arguments))?;
        }
        Ok(())
    }

    /// Counts the keys of database 0 in the slots of some sharded ranges, for the cluster port.
    ///
    /// Every move of a key needs a lock in the range of its group. So a count that `is_alone` in its attempt locks only the groups
    /// with moving rules. It then asks the other ranges one by one, and holds up no write to them.
    pub(super) fn count_keys(&self, slots: &[RangeId], is_alone: bool) -> Result<Reply, Failure> {
        let sharded = self.layout.sharded;
        let map = self.layout.locator(Database::ZERO);
        let own: BTreeSet<RangeId> = slots.iter().copied().collect();
        let is_sharded = |range: RangeId| usize::from(range.0) < sharded;
        let is_locked = |range: &RangeId| {
            let group = map.groups().and_then(|table| table.of_range(*range));
            !is_alone || group.is_some_and(|group| group.rules.iter().any(|rule| rule.state != RuleState::Settled))
        };
        let step = |range: RangeId| match () {
            () if !is_sharded(range) => RangeStep::CountSlots { sharded: sharded as u16, ranges: own.clone() },
            () if is_locked(&range) => {
                RangeStep::Command { arguments: vec!["DBSIZE".into()], needs_memory: false, is_scripted: false }
            }
            () => RangeStep::CountKeys,
        };
        let asked = map.ranges().filter(|range| !is_sharded(*range) || own.contains(range));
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
        keys.retain(|key| *key != Reply::Null && !self.is_hidden(key));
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
        let page_of = |range: RangeId, arguments: Vec<Bytes>| {
            if !self.may_have_visible_keys(range) {
                return Ok(Reply::Array(vec![Reply::text("0"), Reply::Array(Vec::new())]));
            }
            Ok(match self.reply(range, command.step(arguments))? {
                Reply::Array(mut page) if page.len() == 2 => {
                    page[1] = self.without_hidden_keys(std::mem::replace(&mut page[1], Reply::Null));
                    Reply::Array(page)
                }
                other => other,
            })
        };
        scan.across::<Failure>(&order, page_of)?.ok_or_else(malformed)
    }
}
