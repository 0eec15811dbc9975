//! `BITOP`, `PFCOUNT` and `PFMERGE`. They need their sources whole, and the coordinator combines those in slices.

use keyval_messages::client::Reply;

use super::reader::Reader;
use super::stop::Stop;
use crate::commands::{bitmaps, hyperloglog};

/// A pass over the registers of a HyperLogLog takes about as long as handling this many elements.
const ELEMENTS_PER_SKETCH: usize = 64;

/// `BITOP`
pub(super) fn bitop(reader: &Reader<'_>) -> Result<Reply, Stop> {
    let call = reader.command.call;
    reader.executor.on_whole_values(reader.command, reader.map, |txn| {
        txn.notify_misses(&call);
        let len = bitmaps::combine(txn, call.args, |bytes| reader.pace(0, bytes).map_err(Stop::from))?;
        Ok(Reply::Integer(len as i64))
    })
}

/// `PFCOUNT` of several keys, or `PFMERGE`.
pub(super) fn unite_sketches(reader: &Reader<'_>) -> Result<Reply, Stop> {
    let call = reader.command.call;
    reader.executor.on_whole_values(reader.command, reader.map, |txn| {
        txn.notify_misses(&call);
        let union =
            hyperloglog::union(txn, &call.args[1..], || reader.pace(ELEMENTS_PER_SKETCH, 0).map_err(Stop::from))?;
        if !call.command.writes() {
            return Ok(Reply::Integer(union.estimate() as i64));
        }
        hyperloglog::merge(txn, call.args[1], &union)?;
        Ok(Reply::ok())
    })
}
