//! Runs the nested commands that concern a whole database or all of them, on a shard. Each handler
//! knows one keyspace, so it runs once for each range. The replies are those of a coordinator.

use keyval_messages::client::Reply;
use keyval_types::RangeId;

use super::Txn;
use crate::commands::groups::{Locator, ScanOrder};
use crate::commands::scan::Scan;
use crate::commands::{Args, Call, CommandError, Join, Route, arg_list, cross_range, errors};

impl Txn<'_> {
    /// Runs a command without keys.
    pub(super) fn run_on_database(&mut self, call: Call<'_>) -> Result<Reply, CommandError> {
        let shard = self.shard().expect("the transaction runs on a shard");
        let locator = Locator::new(shard.key_map(self.options.pinned.unwrap_or_default()), shard.groups());
        let is_pinned = locator.is_pinned();
        let ranges: Vec<RangeId> = match call.command.name {
            "flushall" => (0..shard.mesh_ranges() as u16).map(RangeId).collect(),
            _ => locator.ranges().collect(),
        };
        match call.command.work.route {
            _ if call.command.name == "swapdb" => Ok(self.give_up()),
            _ if call.command.group == "cluster" && !is_pinned => Ok(errors::not_in_transaction(call.command.name)),
            Route::Scan if !is_pinned => {
                let order = ScanOrder::new(locator, shard.groups().departures());
                let reply = Scan::parse(call.args)?.across(&order, |range, arguments| {
                    self.run_in(Call { args: Args(&arg_list(&arguments)), ..call }, range)
                })?;
                Ok(reply.expect("SCAN replies with a cursor and keys"))
            }
            Route::Every(join) if ranges.len() > 1 => self.run_in_each(call, &ranges, join),
            _ => self.run_in(call, ranges[0]),
        }
    }

    /// Escapes. The reply does not matter.
    fn give_up(&mut self) -> Reply {
        self.escape();
        Reply::Null
    }

    fn run_in(&mut self, call: Call<'_>, range: RangeId) -> Result<Reply, CommandError> {
        if !self.enter_range(range) {
            return Ok(Reply::Null);
        }
        self.run_handler(call)
    }

    fn run_in_each(&mut self, call: Call<'_>, ranges: &[RangeId], join: Join) -> Result<Reply, CommandError> {
        let mut keys = 0;
        for range in ranges {
            if !self.enter_range(*range) {
                return Ok(Reply::Null);
            }
            keys += self.keyspace().len();
        }
        // A coordinator lets the head serve other clients between the ranges.
        if call.command.name == "keys" && keys > crate::commands::nested_only::MAX_LISTED_KEYS {
            return Ok(self.give_up());
        }
        let mut replies = ranges.iter().map(|range| self.run_in(call, *range)).collect::<Result<Vec<_>, _>>()?;
        if call.command.name != "randomkey" {
            return Ok(cross_range::join(join, replies.into_iter()));
        }
        replies.retain(|key| *key != Reply::Null);
        let index = (self.random() as usize).checked_rem(replies.len());
        Ok(index.map_or(Reply::Null, |index| replies.swap_remove(index)))
    }
}
