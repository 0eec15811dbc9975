//! The multi-key commands that are a few commands on single keys. Their cost does not depend on the size of the values.
//!
//! Each makes all its checks before its first change, because a step that has run cannot be undone alone.

use super::failure::{Failure, is_error};
use bytes::Bytes;
use keyval_messages::client::Reply;

use super::executor::{Command, Executor};
use super::parts::{owned, with_keys};
use super::protocol::RangeStep;
use crate::commands::execute;
use crate::commands::groups::Locator;
use crate::keyspace::Keyspace;

fn is_null(reply: &Reply) -> bool {
    matches!(reply, Reply::Null | Reply::NullArray)
}

impl Executor<'_> {
    /// `BLPOP`, `LMPOP` and their like: the same command for one key after the other, until one has an element.
    pub(super) fn pop_first(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        // Without data the command finds nothing, or reports its malformed arguments.
        let mut reply = execute(&mut Keyspace::new(), self.now, &owned(&command.call.args)).reply;
        if is_error(&reply) {
            return Ok(reply);
        }
        for (number, key) in command.call.keys().enumerate() {
            reply = self.reply(map.range_of(key), command.step(with_keys(command.call, number..number + 1)))?;
            if !is_null(&reply) {
                break;
            }
        }
        Ok(reply)
    }

    /// `LMOVE` and its other forms: a push, then a pop.
    pub(super) fn move_element(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        let args = command.call.args;
        let (source, destination) = (args[1], args[2]);
        // Moving within the source checks the arguments and the source's type, and shows the element.
        let mut rotation = owned(&args);
        rotation[2] = rotation[1].clone();
        let element = match self.reply(map.range_of(source), RangeStep::Probe(rotation))? {
            Reply::Bulk(element) => element,
            other => return Ok(other),
        };
        let has_ends = command.call.command.name.ends_with("lmove");
        let pop: &[u8] = if has_ends && args.is(3, "LEFT") { b"LPOP" } else { b"RPOP" };
        let push: &[u8] = if has_ends && args.is(4, "RIGHT") { b"RPUSH" } else { b"LPUSH" };
        let pushed = self.reply(map.range_of(destination), command.step(owned(&[push, destination, &element])))?;
        if is_error(&pushed) {
            return Ok(pushed);
        }
        self.reply(map.range_of(source), command.step(owned(&[pop, source])))
    }

    /// `SMOVE`: a removal, then an addition.
    pub(super) fn move_member(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        let args = command.call.args;
        let (source, destination, member) = (args[1], args[2], args[3]);
        let count = |key| (map.range_of(key), RangeStep::Probe(owned(&[b"SCARD", key])));
        let counts = self.replies(vec![count(source), count(destination)])?;
        if counts[0] == Reply::Integer(0) {
            return Ok(Reply::Integer(0));
        }
        if let Some(error) = counts.into_iter().find(is_error) {
            return Ok(error);
        }
        let removed = self.reply(map.range_of(source), command.step(owned(&[b"SREM", source, member])))?;
        if removed == Reply::Integer(1) {
            self.reply(map.range_of(destination), command.step(owned(&[b"SADD", destination, member])))?;
        }
        Ok(removed)
    }

    /// `XREAD` and `XREADGROUP`: the same command for each stream.
    pub(super) fn read_streams(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        let reads = |step: &dyn Fn(Vec<Bytes>) -> RangeStep| {
            let read = |(number, key)| (map.range_of(key), step(with_keys(command.call, number..number + 1)));
            self.replies(command.call.keys().enumerate().map(read).collect())
        };
        if command.call.command.writes()
            && let Some(error) = reads(&RangeStep::Probe)?.into_iter().find(is_error)
        {
            return Ok(error);
        }
        let mut streams = Vec::new();
        for reply in reads(&|arguments| command.step(arguments))? {
            match reply {
                Reply::NestedMap(found) => streams.extend(found),
                reply if is_null(&reply) => {}
                error => return Ok(error),
            }
        }
        Ok(if streams.is_empty() { Reply::NullArray } else { Reply::NestedMap(streams) })
    }
}
