//! Divides `MGET`, `MSET`, `DEL` and their like into the same command for the keys of each range, and joins the replies.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::RangeId;

use super::failure::{Failure, is_error, malformed};
use crate::commands::{Args, Call, Join, Route, arg_list};

/// The command for each range, in ascending order of the ranges.
type Parts = Vec<(RangeId, Vec<Bytes>)>;

/// What is needed to join the replies to the parts of a command.
#[derive(Debug)]
pub(super) struct SplitCommand {
    join: Join,
    /// For each key of the command, the index of the part that has it.
    part_of_key: Vec<u16>,
}

impl SplitCommand {
    /// Divides a command. None if it is not of this kind, or if a key lacks its value.
    pub fn new(words: &[Bytes], range_of: impl Fn(&[u8]) -> RangeId) -> Option<(Self, Parts)> {
        let command = Call::new(Args(&arg_list(words)))?.command;
        let (Route::Split(join), width) = (command.work.route, command.keys.step as usize) else { return None };
        if !(words.len() - 1).is_multiple_of(width) {
            return None;
        }
        let (mut parts, mut ranges) = (BTreeMap::new(), Vec::new());
        for item in words[1..].chunks(width) {
            let range = range_of(&item[0]);
            parts.entry(range).or_insert_with(|| vec![words[0].clone()]).extend_from_slice(item);
            ranges.push(range);
        }
        let parts: Parts = parts.into_iter().collect();
        let part_of = |range| parts.partition_point(|(other, _)| *other < range) as u16;
        Some((Self { join, part_of_key: ranges.into_iter().map(part_of).collect() }, parts))
    }

    /// The command's reply, from those of its parts in their order.
    ///
    /// # Errors
    /// If only some parts have failed.
    pub fn join(&self, replies: Vec<Reply>) -> Result<Reply, Failure> {
        if self.join != Join::Values || replies.iter().any(is_error) {
            return join_replies(replies, self.join);
        }
        let values = |reply| if let Reply::Array(values) = reply { Ok(values.into_iter()) } else { Err(malformed()) };
        let mut parts = replies.into_iter().map(values).collect::<Result<Vec<_>, _>>()?;
        let value = |part: &u16| parts.get_mut(usize::from(*part)).and_then(Iterator::next).ok_or_else(malformed);
        self.part_of_key.iter().map(value).collect::<Result<_, _>>().map(Reply::Array)
    }
}

/// Joins counts, acknowledgements or lists. An error fails the transaction, because the other parts have had their effect.
pub(super) fn join_replies(replies: Vec<Reply>, join: Join) -> Result<Reply, Failure> {
    if let Some(error) = replies.iter().find(|reply| is_error(reply)) {
        return if replies.iter().all(is_error) { Ok(error.clone()) } else { Err(Failure::Refused(error.clone())) };
    }
    let count = |reply: &Reply| if let Reply::Integer(count) = reply { *count } else { 0 };
    let items = |reply| if let Reply::Array(items) = reply { items } else { Vec::new() };
    Ok(match join {
        Join::Ok => Reply::ok(),
        Join::Sum => Reply::Integer(replies.iter().map(count).sum()),
        Join::Values | Join::Each => Reply::Array(replies.into_iter().flat_map(items).collect()),
    })
}
