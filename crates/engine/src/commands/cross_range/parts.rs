//! Narrows a command that takes from any of several keys to some of them.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_types::RangeId;

use crate::commands::groups::Locator;
use crate::commands::{Call, MovableKeys};

/// A blocking command with only the keys of one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NarrowedCommand {
    /// The range.
    pub range: RangeId,
    /// The narrowed command.
    pub arguments: Vec<Bytes>,
    /// The positions of its keys among those of the whole command.
    pub key_numbers: Vec<usize>,
}

/// What a blocking command waits for in each range.
pub fn blocking_parts(call: Call<'_>, map: Locator<'_>) -> Vec<NarrowedCommand> {
    // A move waits for its source alone, and the head knows that.
    let is_move = matches!(call.command.name, "blmove" | "brpoplpush");
    let mut numbers: BTreeMap<RangeId, Vec<usize>> = BTreeMap::new();
    for (number, key) in call.keys().enumerate().take(if is_move { 1 } else { usize::MAX }) {
        numbers.entry(map.range_of(key)).or_default().push(number);
    }
    let part = |(range, key_numbers): (RangeId, Vec<usize>)| {
        let arguments = if is_move { owned(&call.args) } else { with_keys(call, &key_numbers) };
        NarrowedCommand { range, arguments, key_numbers }
    };
    numbers.into_iter().map(part).collect()
}

/// A pop with only its first `count` keys.
pub fn with_first_keys(call: Call<'_>, count: usize) -> Vec<Bytes> {
    with_keys(call, &(0..count).collect::<Vec<_>>())
}

/// A pop or a stream read with only the keys at these positions. The command must have a key.
pub(super) fn with_keys(call: Call<'_>, numbers: &[usize]) -> Vec<Bytes> {
    let mut places = call.command.key_places(call.args.0);
    let first = places.next().expect("the command has keys");
    let end = first + 1 + places.size_hint().0;
    let pick = |from: usize| numbers.iter().map(move |number| Bytes::copy_from_slice(call.args[from + number]));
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
