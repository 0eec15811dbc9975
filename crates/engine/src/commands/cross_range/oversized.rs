//! Finds the commands within one range that would copy too much for one step of its head.
//!
//! The head declines such a command before it has any effect. The client's node then runs it as a transaction, which stages the result
//! in pages. That holds for both ports.

use bytes::Bytes;

use super::pages::MAX_WHOLE_STRING_BYTES;
use super::reach::is_staged_when_large;
use crate::commands::{Args, Call, arg_list, transaction};
use crate::keyspace::{Collection, Keyspace};

/// A head copies up to this many times the elements that it sweeps in one step.
const STEPS_AT_ONCE: usize = 32;

/// In an operation on sets or sorted sets, this many elements count as one, because streaming them
/// costs several times as much as building the result at once. A head with tiny steps takes fewer.
const BUILT_ELEMENTS_PER_COPY: usize = 16;

/// A copy up to these sizes costs about as much as any other command of an `EXEC`, and so does not count.
const MAX_SMALL_ELEMENTS: usize = 16;
const MAX_SMALL_BYTES: usize = 16 << 10;

/// Whether a head may decline a request for its size. Later commands of its pipeline must then wait for its reply.
#[inline]
pub fn may_be_oversized(words: &[Bytes]) -> bool {
    words.first().is_some_and(|name| may_copy(name)) && any_copy(Args(&arg_list(words)), |_| true)
}

/// Whether a head must decline a command or an `EXEC`. `keys_a_step` is the head's limit on the
/// work of one step. A key without a keyspace counts as missing.
#[inline(always)]
pub fn is_oversized<'a>(
    call: Call<'_>,
    keyspace_of: impl Fn(&[u8]) -> Option<&'a Keyspace>,
    keys_a_step: usize,
) -> bool {
    let (keys, work) = (call.command.keys, &call.command.work);
    (keys.last > keys.first || keys.last < 0 || work.movable_keys.is_some() || work.is_compound)
        && (work.is_compound || is_staged_when_large(call.command))
        && copies_too_much(call.args, &keyspace_of, keys_a_step)
}

/// Whether a coordinator must take a large collection to another range, page by page.
pub(in crate::commands) fn is_too_large_to_copy(large: Collection<'_>, keys_a_step: usize) -> bool {
    large.len() > keys_a_step.saturating_mul(STEPS_AT_ONCE) || large.data_bytes() > MAX_WHOLE_STRING_BYTES
}

type KeyspaceOf<'a, 'k> = &'a dyn Fn(&[u8]) -> Option<&'k Keyspace>;

#[inline(never)]
fn copies_too_much(args: Args<'_>, keyspace_of: KeyspaceOf<'_, '_>, keys_a_step: usize) -> bool {
    let max_elements = keys_a_step.saturating_mul(STEPS_AT_ONCE);
    let (mut elements, mut bytes) = (0, 0);
    any_copy(args, |call| {
        let size = copied_size(call, keyspace_of);
        if size.0 > MAX_SMALL_ELEMENTS || size.1 > MAX_SMALL_BYTES {
            let is_built = matches!(call.command.group, "set" | "sorted-set");
            elements += if is_built { size.0.div_ceil(keys_a_step.clamp(1, BUILT_ELEMENTS_PER_COPY)) } else { size.0 };
            bytes += size.1;
        }
        elements > max_elements || bytes > MAX_WHOLE_STRING_BYTES
    })
}

/// Whether the predicate holds for a command of the request that stores what it reads from other keys.
fn any_copy(args: Args<'_>, mut predicate: impl FnMut(Call<'_>) -> bool) -> bool {
    let mut holds = |args: Args<'_>| {
        args.0.first().is_some_and(|name| may_copy(name))
            && Call::new(args).is_some_and(|call| {
                is_staged_when_large(call.command) && call.keys().nth(1).is_some() && predicate(call)
            })
    };
    transaction::any_queued(args, &mut holds).unwrap_or_else(|| holds(args))
}

/// Whether a command may store what it reads from other keys, or be an `EXEC` request, as far as a glance at its name shows.
#[inline]
fn may_copy(name: &[u8]) -> bool {
    match name.len() {
        4 => matches!((name[0] | 0x20, name[1] | 0x20), (b'c' | b's', b'o') | (b'e', b'x') | (b'o', b'n')),
        length => length > 5 && name[length - 5..].eq_ignore_ascii_case(b"store"),
    }
}

/// About how many elements and bytes a command goes through.
fn copied_size(call: Call<'_>, keyspace_of: KeyspaceOf<'_, '_>) -> (usize, usize) {
    let size = |key: &[u8]| match keyspace_of(key).and_then(|keyspace| Some((keyspace, keyspace.peek(key)?))) {
        None => (0, 0),
        Some((keyspace, entry)) => match entry.collection_id().and(keyspace.collection(entry)) {
            Some(large) => (large.len(), large.data_bytes()),
            None => (1, entry.data_len()),
        },
    };
    let mut sources = call.keys().skip(1).map(size);
    match call.command.name {
        "copy" | "sort" => size(call.args[1]),
        "sinterstore" | "zinterstore" => sources.min().unwrap_or_default(),
        "sdiffstore" | "zdiffstore" => sources.next().unwrap_or_default(),
        "zrangestore" => {
            let (elements, bytes) = size(call.args[2]);
            let selected = max_selected(call.args).map_or(elements, |most| most.min(elements));
            (selected, bytes / elements.max(1) * selected)
        }
        _ => sources.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1)),
    }
}

/// The most members that `ZRANGESTORE` selects, if its arguments show that.
fn max_selected(args: Args<'_>) -> Option<usize> {
    let option = |name| (5..args.len()).find(|index| args.is(*index, name));
    if let Some(limit) = option("LIMIT").filter(|index| index + 2 < args.len()) {
        return args.integer(limit + 2).ok()?.try_into().ok();
    }
    let (start, stop) = (args.integer(3).ok()?, args.integer(4).ok()?);
    let is_by_rank = option("BYSCORE").or(option("BYLEX")).is_none();
    (is_by_rank && (start < 0) == (stop < 0)).then(|| (stop.abs_diff(start) as usize).saturating_add(1))
}
