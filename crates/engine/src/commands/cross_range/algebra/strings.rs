//! `BITOP`, `PFCOUNT` and `PFMERGE`. They need their sources whole, and the coordinator combines those in slices.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_messages::client::Reply;

use super::reader::Reader;
use super::stop::Stop;
use crate::commands::{Txn, bitmaps, hyperloglog};

/// A pass over the registers of a HyperLogLog takes about as long as handling this many elements.
const ELEMENTS_PER_SKETCH: usize = 64;

/// `BITOP`
pub(super) fn bitop(reader: &Reader<'_>) -> Result<Reply, Stop> {
    let args = reader.command.call.args;
    on_whole_values(reader, &args[3..], |txn| {
        let len = bitmaps::combine(txn, args, |bytes| reader.pace(0, bytes).map_err(Stop::from))?;
        Ok(Reply::Integer(len as i64))
    })
}

/// `PFCOUNT` of several keys, or `PFMERGE`.
pub(super) fn unite_sketches(reader: &Reader<'_>) -> Result<Reply, Stop> {
    let call = reader.command.call;
    on_whole_values(reader, &call.args[1..], |txn| {
        let union =
            hyperloglog::union(txn, &call.args[1..], || reader.pace(ELEMENTS_PER_SKETCH, 0).map_err(Stop::from))?;
        if !call.command.writes() {
            return Ok(Reply::Integer(union.estimate() as i64));
        }
        hyperloglog::merge(txn, call.args[1], &union)?;
        Ok(Reply::ok())
    })
}

/// Copies the sources, and only the existence of the command's other keys. Writes back what `run` has changed, unless it fails.
fn on_whole_values(
    reader: &Reader<'_>,
    sources: &[&[u8]],
    run: impl FnOnce(&mut Txn<'_>) -> Result<Reply, Stop>,
) -> Result<Reply, Stop> {
    let Reader { executor, command, map, .. } = *reader;
    let mut keys: BTreeMap<_, _> = command.call.keys().map(|key| (Bytes::copy_from_slice(key), false)).collect();
    keys.extend(sources.iter().map(|key| (Bytes::copy_from_slice(key), true)));
    let mut scratch = executor.scratch();
    executor.fetch(&keys, map, &mut scratch)?;
    let mut txn = executor.txn(&mut scratch, command);
    txn.notify_misses(&command.call);
    let reply = run(&mut txn)?;
    if scratch.log.is_empty() {
        reader.publish(scratch.log.outbox.take())?;
        executor.discard(scratch)?;
    } else {
        executor.write_back(command, map, scratch)?;
    }
    Ok(reply)
}
