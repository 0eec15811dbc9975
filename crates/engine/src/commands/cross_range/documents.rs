//! `JSON.MGET` and `JSON.MSET`, as the same command for the keys of each range. No document leaves its range.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::RangeId;

use super::executor::{Command, Executor};
use super::failure::{Failure, is_error, malformed};
use super::parts::owned;
use super::protocol::Step;
use super::split::join_replies;
use crate::commands::groups::Locator;
use crate::commands::{Join, errors};

impl Executor<'_> {
    pub(super) fn get_documents(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        let args = command.call.args.0;
        let (keys, path) = args[1..].split_at(args.len() - 2);
        let parts = self.arguments_by_range(args[0], keys.chunks(1), map);
        let step =
            |(range, part): (&RangeId, &Vec<Bytes>)| (*range, command.step([part.clone(), owned(path)].concat()));
        let ranges: Vec<RangeId> = keys.iter().map(|key| self.range_of(map, key)).collect();
        let mut values = BTreeMap::new();
        for (range, reply) in parts.keys().zip(self.replies(parts.iter().map(step).collect())?) {
            let Reply::Array(found) = reply else { return Ok(reply) };
            values.insert(*range, found.into_iter());
        }
        let value = |range: &RangeId| values.get_mut(range).and_then(Iterator::next).ok_or_else(malformed);
        ranges.iter().map(value).collect::<Result<_, _>>().map(Reply::Array)
    }

    /// Every part is tried first, so that an error in one leaves the others without effect.
    pub(super) fn set_documents(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        let args = command.call.args.0;
        if !(args.len() - 1).is_multiple_of(3) {
            return Ok(errors::wrong_number(command.call.command.name));
        }
        let parts = self.arguments_by_range(args[0], args[1..].chunks(3), map);
        let probes = parts.iter().map(|(range, part)| (*range, Step::Probe(part.clone()))).collect();
        if let Some(error) = self.replies(probes)?.into_iter().find(is_error) {
            return Ok(error);
        }
        let steps = parts.into_iter().map(|(range, part)| (range, command.step(part))).collect();
        let replies = self.replies(steps)?;
        if replies.contains(&Reply::Null) && !replies.iter().any(is_error) {
            return Ok(Reply::Null);
        }
        join_replies(replies, Join::Ok)
    }

    /// For each range, the command's name and the groups of arguments that begin with one of its keys.
    fn arguments_by_range(
        &self,
        name: &[u8],
        groups: std::slice::Chunks<'_, &[u8]>,
        map: Locator<'_>,
    ) -> BTreeMap<RangeId, Vec<Bytes>> {
        let mut parts: BTreeMap<RangeId, Vec<Bytes>> = BTreeMap::new();
        for group in groups {
            parts.entry(self.range_of(map, group[0])).or_insert_with(|| owned(&[name])).extend(owned(group));
        }
        parts
    }
}
