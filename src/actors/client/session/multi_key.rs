//! Makes `MGET`, `MSET`, `DEL` and their like atomic on the client port.
//!
//! Such a command goes to the coordinator if its keys span shards. It then seals the batch against all other commands, but not against
//! those of its kind that follow it directly. The coordinator keeps such a *series* in order, and runs it in few round trips.

use bytes::Bytes;
use keyval_dispatch::{Layout, Plan, Reach, Route, Spec, Work, keys, lookup, plan};
use keyval_messages::client::CommandArgsVec;
use keyval_messages::request::RangeRequest;
use keyval_types::Address;

use super::Core;
use super::input::Input;

/// The name of a command of a series ends within this many bytes of the command's start.
const MAX_HEADER_BYTES: usize = 32;

/// Whether a command belongs to a series. Once one has begun, so does a command of one range, which would otherwise cut it in two.
pub(super) fn is_for_series(core: &Core, spec: &Spec, arguments: &[Bytes]) -> bool {
    let locator = is_multi_key(spec).then(|| core.connection.planner(&core.node).locator());
    let Some(locator) = locator.filter(|locator| !locator.is_pinned()) else { return false };
    let mut ranges = keys(spec, arguments).map(|key| locator.range_of(key));
    core.connection.is_on_client_port()
        && (core.pipeline.batch.has_open_series()
            || ranges.next().is_some_and(|first| ranges.any(|range| range != first)))
}

pub(super) fn add_to_series(core: &mut Core, spec: &Spec, arguments: CommandArgsVec, layout: Layout) {
    // The plan for a mesh of one range checks the arguments, and leaves the command whole.
    match plan(spec, arguments, 1, Reach::Mesh) {
        Ok(Plan::One(request)) => {
            let request = RangeRequest { to: Address::Coordinator(layout.database), ..request };
            let request = if core.pipeline.batch.has_open_series() { request } else { core.address(request) };
            if request.spans_shard {
                core.add_request(request);
            } else {
                core.pipeline.batch.add_to_series(core.connection.protocol(), request);
            }
        }
        Ok(other) => unreachable!("all keys lie in the only range: {other:?}"),
        Err(reply) => core.reply(reply),
    }
}

/// Whether the next command of the input may be added to a batch that a series has sealed.
pub(super) fn continues_series(core: &Core, input: &Input) -> bool {
    core.pipeline.batch.has_open_series() && next_name(input.unparsed()).and_then(lookup).is_some_and(is_multi_key)
}

fn is_multi_key(spec: &Spec) -> bool {
    matches!(spec.work, Work::Data(Route::Split(_), _))
}

/// The name of the command at the start of the input, if it is short and has arrived. The parser validates the command later.
fn next_name(input: &[u8]) -> Option<&[u8]> {
    let header = &input[..input.len().min(MAX_HEADER_BYTES)];
    if !header.starts_with(b"*") {
        return header.iter().position(|byte| *byte == b' ').map(|end| &header[..end]);
    }
    let mut lines = header.split(|byte| *byte == b'\n').skip(1);
    lines.next().filter(|length| length.starts_with(b"$")).and(lines.next())?.strip_suffix(b"\r")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_name_is_known_only_once_it_is_complete() {
        for input in ["*3\r\n$4\r\nMSET\r\n$1\r\na", "*200001\r\n$4\r\nMSET\r\n", "MSET a 1\r\n"] {
            assert_eq!(next_name(input.as_bytes()), Some(&b"MSET"[..]), "{input:?}");
        }
        for input in ["", "MSET", "*3\r\n$6\r\nMSET", "*0\r\nPING\r\nMSET\r\n"] {
            assert_eq!(next_name(input.as_bytes()), None, "{input:?}");
        }
    }
}
