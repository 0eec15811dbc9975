//! Narrows a command that takes from any of several keys to some of them.

use std::ops::Range;

use bytes::Bytes;

use crate::commands::{Call, MovableKeys};

/// A pop or a stream read with only the keys at these positions. The command must have a key.
pub fn with_keys(call: Call<'_>, numbers: Range<usize>) -> Vec<Bytes> {
    let mut places = call.command.key_places(call.args.0);
    let first = places.next().expect("the command has keys");
    let end = first + 1 + places.size_hint().0;
    let pick = |from: usize| numbers.clone().map(move |number| Bytes::copy_from_slice(call.args[from + number]));
    let mut arguments = owned(&call.args[..first]);
    arguments.extend(pick(first));
    match call.command.work.movable_keys {
        Some(MovableKeys::Streams) => arguments.extend(pick(end)),
        keys => {
            if let Some(MovableKeys::Counted { at }) = keys {
                arguments[at] = numbers.len().to_string().into();
            }
            arguments.extend(owned(&call.args[end..]));
        }
    }
    arguments
}

pub(super) fn owned(args: &[&[u8]]) -> Vec<Bytes> {
    args.iter().copied().map(Bytes::copy_from_slice).collect()
}
