//! Addresses a request to a whole shard, so that one head runs it in place of a coordinator.
//!
//! The planner knows only ranges. It sends a command whose keys are in several to the coordinator,
//! and a script to the range of its first key. [`Shards::address`] revises that plan. It is a guess
//! like any route: a head hands back what its shard cannot run.

use std::sync::Arc;

use keyval_dictionary::Dictionary;
use keyval_engine::commands::cross_range::{Confinement, any_range, may_escape, widen};
use keyval_engine::commands::groups::Locator;
use keyval_engine::commands::transaction::exec_call;
use keyval_engine::commands::{Args, Call, arg_list};
use keyval_messages::request::{RangeOperation, RangeRequest};
use keyval_types::{Database, RangeId, ShardId};

/// The dictionary by which a driver plans a parsed command. `of_batch` is that of the worker's store when the batch began, and decides
/// where keys belong. The node's `latest` one knows more of heads and ranges, and serves if it has the same key groups.
#[inline]
pub fn planning_dictionary<'a>(
    latest: &'a Arc<Dictionary>,
    of_batch: Option<&'a Arc<Dictionary>>,
) -> &'a Arc<Dictionary> {
    of_batch.filter(|of_batch| of_batch.groups().version() != latest.groups().version()).unwrap_or(latest)
}

/// What decides whether the requests of a connection to the client port go to whole shards.
#[derive(Clone, Copy, Debug)]
pub struct Shards<'a> {
    /// The dictionary that has planned the requests.
    pub dictionary: &'a Dictionary,
    /// The connection's database.
    pub database: Database,
    /// What the node knows about its scripts.
    pub confinement: &'a Confinement,
}

impl<'a> Shards<'a> {
    /// The request for a shard that takes the place of this one, or else this one.
    ///
    /// `open` is [`Batch::open_shard`](crate::Batch::open_shard). Any command for that shard is sent
    /// to the same range, whose queues then keep the order without a further round trip.
    pub fn address(self, request: RangeRequest, open: Option<RangeId>) -> RangeRequest {
        let is_plain = request.operation == RangeOperation::Command && request.groups == 0 && !request.spans_shard;
        if !is_plain {
            return request;
        }
        let Some(home) = self.home_of(&request, open) else { return request };
        let words = if request.is_spanning() { request.words.clone() } else { widen(&request, self.database).words };
        RangeRequest { to: home.into(), words, spans_shard: true, ..request }
    }

    /// Whether all ranges of the mesh are one shard.
    pub fn is_packed(self) -> bool {
        self.dictionary.shard_with(RangeId(0)).ranges().len() == self.dictionary.chains.len()
    }

    /// The range that gets the request for its shard. None if the request stays as it is.
    ///
    /// In a packed mesh every command goes to the shard, so that a pipeline needs only one stage. In a
    /// spread one, a command or a confined script for one range holds up no others.
    fn home_of(self, request: &RangeRequest, open: Option<RangeId>) -> Option<RangeId> {
        let dictionary = self.dictionary;
        let args = arg_list(&request.words);
        let args = Args(&args);
        let is_command = Call::new(args).is_some_and(|call| call.command.is_keyed());
        if !is_command && exec_call(args).is_none() {
            return None;
        }
        let is_script = may_escape(&request.words);
        let needs_shard = request.is_spanning()
            || (is_command || is_script) && self.is_packed()
            || is_script && !self.confinement.may_be_confined(args, self.locator(self.database));
        if !needs_shard && open.is_none() {
            return None;
        }
        let home = request.to.range().or_else(|| self.only_shard(args))?;
        let shard = shard_with_others(dictionary, home)?;
        // The range of a request tells its head the database, and whose memory limit applies.
        let is_sharded = |range: RangeId| usize::from(range.0) < dictionary.sharded_ranges();
        let is_alike = |open: &RangeId| *open == home || is_sharded(*open) && is_sharded(home);
        open.filter(|open| is_alike(open) && dictionary.shard_of(*open) == shard).or(needs_shard.then_some(home))
    }

    /// A range of the connection's database in the one shard that has all that a request names.
    fn only_shard(self, request: Args<'_>) -> Option<RangeId> {
        let dictionary = self.dictionary;
        let mut shard = None;
        let mut home = None;
        let is_foreign = |range: RangeId| {
            home = home.or((dictionary.database_of(range) == self.database).then_some(range));
            *shard.get_or_insert(dictionary.shard_of(range)) != dictionary.shard_of(range)
        };
        if any_range(request, self.database, dictionary.chains.len(), |database| self.locator(database), is_foreign) {
            return None;
        }
        let is_in_shard = |range: &RangeId| shard.is_none_or(|shard| dictionary.shard_of(*range) == shard);
        home.or_else(|| self.locator(self.database).ranges().find(is_in_shard))
    }

    fn locator(self, database: Database) -> Locator<'a> {
        self.dictionary.locator(database)
    }
}

/// The id of a range's shard, if that has other ranges too.
fn shard_with_others(dictionary: &Dictionary, range: RangeId) -> Option<ShardId> {
    let id = dictionary.shard_of(range);
    (id.first_range() != range || dictionary.shard_with(range).ranges().len() > 1).then_some(id)
}

#[cfg(test)]
pub(crate) mod tests;
