//! Runs `MSET`, `DEL`, `JSON.MGET` and their like as the same command for the keys of each range,
//! and joins the replies.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::RangeId;

use super::division;
use super::executor::{Command, Executor};
use super::failure::{Failure, is_error, malformed};
use super::parts::owned;
use super::protocol::RangeStep;
use crate::commands::groups::Locator;
use crate::commands::{Join, errors};

/// A read of many values goes in waves, because their size is only known once they have arrived.
/// The first wave has this many keys, and each later one is expected to return this many bytes.
const FIRST_WAVE_KEYS: usize = 1_024;
const WAVE_BYTES: usize = 4 << 20;

impl Executor<'_> {
    pub(super) fn split(&self, command: Command<'_>, join: Join, map: Locator<'_>) -> Result<Reply, Failure> {
        let name = command.call.command.name;
        let args = command.call.args.0;
        // Each key has `width` arguments. All keys of `JSON.MGET` share its last one.
        let width = command.call.command.keys.step as usize;
        let (own, shared) = args[1..].split_at(args.len() - 1 - usize::from(name == "json.mget"));
        if !own.len().is_multiple_of(width) {
            return Ok(errors::wrong_number(name));
        }
        let ranges: Vec<RangeId> = own.chunks(width).map(|piece| self.range_of(map, piece[0])).collect();
        let mut parts: BTreeMap<RangeId, Vec<Bytes>> = BTreeMap::new();
        for (piece, range) in own.chunks(width).zip(&ranges) {
            parts.entry(*range).or_insert_with(|| owned(&args[..1])).extend(owned(piece));
        }
        parts.values_mut().for_each(|part| part.extend(owned(shared)));
        let run = |step: &dyn Fn(Vec<Bytes>) -> RangeStep| {
            self.replies(parts.iter().map(|(range, part)| (*range, step(part.clone()))).collect())
        };
        // An error in one part must leave the others without effect.
        if name == "json.mset"
            && let Some(error) = run(&RangeStep::Probe)?.into_iter().find(is_error)
        {
            return Ok(error);
        }
        if join != Join::Values {
            return join_replies(run(&|part| command.step(part))?, join);
        }
        let mut values = BTreeMap::new();
        let mut wave_keys = FIRST_WAVE_KEYS;
        let mut keys = 0;
        let mut bytes = 0;
        let mut parts = parts.into_iter().peekable();
        while parts.peek().is_some() {
            let wave_end = keys + wave_keys;
            let mut wave = Vec::new();
            while let Some((range, part)) = parts.next_if(|_| keys < wave_end) {
                keys += part.len() - 1 - shared.len();
                wave.push((range, command.step(part)));
            }
            if parts.peek().is_some() {
                self.require_certainty()?;
            }
            let wave_ranges: Vec<RangeId> = wave.iter().map(|(range, _)| *range).collect();
            for (range, reply) in wave_ranges.into_iter().zip(self.replies(wave)?) {
                bytes += reply.bulk_bytes();
                let Reply::Array(found) = reply else { return Ok(reply) };
                values.insert(range, found.into_iter());
            }
            wave_keys = (WAVE_BYTES / (bytes / keys).max(1)).clamp(1, 8 * wave_keys);
        }
        let value = |range: &RangeId| values.get_mut(range).and_then(Iterator::next).ok_or_else(malformed);
        ranges.iter().map(value).collect::<Result<_, _>>().map(Reply::Array)
    }
}

/// Joins counts, acknowledgements or lists. An error fails the transaction, because the other parts have had their effect.
pub(super) fn join_replies(replies: Vec<Reply>, join: Join) -> Result<Reply, Failure> {
    if let Some(error) = replies.iter().find(|reply| is_error(reply)) {
        return if replies.iter().all(is_error) { Ok(error.clone()) } else { Err(Failure::Refused(error.clone())) };
    }
    // `JSON.MSET` replies with a null if it cannot set a path.
    if join == Join::Ok && replies.contains(&Reply::Null) {
        return Ok(Reply::Null);
    }
    Ok(division::join(join, replies.into_iter()))
}
