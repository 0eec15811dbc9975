//! Merges restored collections with those that clients have created since, while they go on writing.
//!
//! Sets, hashes and sorted sets get their missing `members`, unless any has another value. A list or stream is first built under a
//! temporary key. A script then joins the two in bounded steps, each of which moves on from the state
//! that it finds, so it can be repeated.

use std::collections::HashSet;
use std::time::Instant;

use keyval_client::{ClientError, command};
use keyval_engine::values::stream::StreamId;
use keyval_engine::values::stream::items::{Entry, StreamItem};
use keyval_messages::client::Reply;
use keyval_os::clock::wall_ms;
use keyval_types::Slot;

use super::members::Merger;
use super::present::{self, ask};
use crate::backup::Failure;
use crate::backup::heads::Heads;
use crate::backup::scalars::Blob;
use crate::backup::staging::{Staging, TTL_MS, WriteStep, temporary_name};
use crate::backup::value::{Key, Value};

const LIST_SCRIPT: &str = include_str!("merge_list.lua");
const STREAM_SCRIPT: &str = include_str!("merge_stream.lua");

/// The limits of one step of a script. Lua cannot unpack many more elements.
const MAX_STEP_ELEMENTS: usize = 4_000;
const MAX_STEP_BYTES: usize = 8 << 20;

/// How long building a temporary key may take. The script's steps then renew its TTL.
const BUILD_TIME_MS: u64 = 3_600_000;

pub const OTHER_TYPE: &str = "the present value has another type";
const OTHER_VALUES: &str = "some of the old fields or members have other values now";
pub const SHARED_ELEMENTS: &str = "the list has some of the old elements already";

/// The result of a merge, from the best to the worst.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Merge {
    /// The mesh's value had all of the old one.
    Needless,
    Whole {
        /// Whether a consumer group will get entries again that it has had.
        redelivers: bool,
    },
    /// The mesh's value has got the missing members, but a client has given some old ones other values meanwhile.
    Partial,
    Refused(String),
}

fn left(why: impl Into<String>) -> Merge {
    Merge::Refused(why.into())
}

/// Merges each key with the mesh's, or unless it `writes` tells what that would do.
pub fn merge(heads: &mut Heads<'_>, keys: &[&Key], writes: bool) -> Result<Vec<Merge>, Failure> {
    let mut merges = Merger::run(heads, keys, false)?;
    for merge in merges.iter_mut().filter(|merge| **merge == Merge::Partial) {
        *merge = left(OTHER_VALUES);
    }
    if writes {
        let lacking: Vec<usize> =
            (0..keys.len()).filter(|index| matches!(merges[*index], Merge::Whole { .. })).collect();
        let lacking_keys: Vec<&Key> = lacking.iter().map(|index| keys[*index]).collect();
        for (index, merge) in lacking.into_iter().zip(Merger::run(heads, &lacking_keys, true)?) {
            merges[index] = merge;
        }
    }
    for (key, merge) in keys.iter().zip(&mut merges) {
        match key.value {
            Value::Set(_) | Value::Hash(_) | Value::SortedSet(_) => {}
            Value::List(_) | Value::Stream(_) => *merge = merge_sequence(heads, key, writes)?,
            _ => *merge = left(format!("a value of type {} cannot be merged", key.value.type_name())),
        }
    }
    Ok(merges)
}

/// A refusal leaves one key unmerged, unless it would meet the others too.
pub fn refused(why: String) -> Result<Merge, Failure> {
    match why.split(' ').next() {
        Some("OOM" | "NOPERM" | "READONLY") => Err(ClientError::Refused(why).into()),
        Some("WRONGTYPE") => Ok(left(OTHER_TYPE)),
        _ => Ok(left(why)),
    }
}

fn merge_sequence(heads: &mut Heads<'_>, key: &Key, writes: bool) -> Result<Merge, Failure> {
    let present = match present::read(heads, key)? {
        Ok(present) => present,
        Err(why) => return refused(why),
    };
    let obstacle = match (&key.value, &present) {
        (_, None) => None,
        (Value::List(old), Some(Value::List(new))) => list_overlap(old, new),
        (Value::Stream(old), Some(Value::Stream(new))) => stream_overlap(old, new),
        _ => Some(left(OTHER_TYPE)),
    };
    if let Some(merge) = obstacle.or((!writes).then_some(Merge::Whole { redelivers: false })) {
        return Ok(merge);
    }
    let largest = [Some(&key.value), present.as_ref()].into_iter().flatten().map(largest_element).max().unwrap_or(0);
    let step = (MAX_STEP_BYTES / largest.max(1)).clamp(1, MAX_STEP_ELEMENTS);
    drop(present);
    join(heads, key, step)
}

fn largest_element(value: &Value) -> usize {
    let largest = match value {
        Value::Stream(items) => entries(items).map(|entry| entry.fields.iter().map(|field| field.len()).sum()).max(),
        _ => value.blobs().map(|blob| blob.len()).max(),
    };
    largest.unwrap_or(0)
}

/// A list with any of the old elements may stem from the old one, and merging could repeat them.
fn list_overlap(old: &[Blob], new: &[Blob]) -> Option<Merge> {
    let present: HashSet<&[u8]> = new.iter().map(|element| &element[..]).collect();
    if !old.iter().any(|element| present.contains(&element[..])) {
        return None;
    }
    // Clients may have pushed between the steps of an earlier merge.
    let mut rest = new.iter();
    let has_all = old.iter().all(|element| rest.any(|other| other == element));
    Some(if has_all { Merge::Needless } else { left(SHARED_ELEMENTS) })
}

fn entries(items: &[StreamItem]) -> impl Iterator<Item = &Entry> {
    items.iter().filter_map(|item| if let StreamItem::Entry(entry) = item { Some(entry) } else { None })
}

fn last_id(items: &[StreamItem]) -> StreamId {
    let ids = items.iter().filter_map(|item| match item {
        StreamItem::Entry(entry) => Some(entry.id),
        StreamItem::State(state) => Some(state.last_id),
        _ => None,
    });
    ids.max().unwrap_or_default()
}

fn group_names(items: &[StreamItem]) -> HashSet<&[u8]> {
    items
        .iter()
        .filter_map(|item| if let StreamItem::Group(group) = item { Some(&group.name[..]) } else { None })
        .collect()
}

/// Whether the stream has all the old entries and groups. Otherwise its entries must be newer, as the script checks again.
fn stream_overlap(old: &[StreamItem], new: &[StreamItem]) -> Option<Merge> {
    let mut rest = entries(new);
    let has_all = entries(old).all(|entry| rest.any(|other| other == entry))
        && group_names(old).is_subset(&group_names(new))
        && last_id(old) <= last_id(new);
    if has_all {
        return Some(Merge::Needless);
    }
    let overlaps = entries(new).next().is_some_and(|first| first.id <= last_id(old));
    overlaps.then(|| left("the stream has entries that are not newer than the old ones"))
}

/// Builds the old value under a temporary key, and runs the script until it has joined the two.
fn join(heads: &mut Heads<'_>, key: &Key, step: usize) -> Result<Merge, Failure> {
    let slot = Slot::of_key(&key.name);
    let expires_ms = Some(wall_ms() + BUILD_TIME_MS);
    let temporary = Key { name: temporary_name(slot), value: key.value.clone(), expires_ms };
    write(heads, &temporary)?;
    let (script, last_old_id) = match &key.value {
        Value::Stream(items) => (STREAM_SCRIPT, last_id(items).to_string()),
        _ => (LIST_SCRIPT, String::new()),
    };
    let [step, length] = [step, key.value.length()].map(|number| number.to_string());
    let expiry = key.expires_ms.map_or_else(|| "-1".to_owned(), |time| time.to_string());
    let keys: [&[u8]; 5] = [b"EVAL", script.as_bytes(), b"2", &temporary.name, &key.name];
    let arguments = [step.as_bytes(), TTL_MS, expiry.as_bytes(), last_old_id.as_bytes(), length.as_bytes()];
    let call = [(slot, command(&[keys, arguments].concat()))];
    let outcome = loop {
        let start = Instant::now();
        let answer = ask(heads, &call)?.remove(0);
        let was_uncertain = heads.doubts.last.is_some_and(|at| at >= start);
        match answer {
            Ok(Reply::Simple(word)) => match &word[..] {
                "more" => {}
                "merged" => return Ok(Merge::Whole { redelivers: false }),
                "rewound" => return Ok(Merge::Whole { redelivers: true }),
                // The attempt with the unknown outcome took the last step.
                "gone" if was_uncertain => return Ok(Merge::Whole { redelivers: !last_old_id.is_empty() }),
                "gone" => break Ok(left("its temporary key was deleted or evicted")),
                why => break Ok(left(why)),
            },
            Ok(other) => break Err(Failure::BadReply(format!("{other:?}"))),
            Err(why) => break refused(why),
        }
    };
    ask(heads, &[(slot, command(&[b"DEL", &temporary.name[..]]))])?;
    outcome
}

/// Writes a collection that is no part of the restore's counts.
fn write(heads: &mut Heads<'_>, key: &Key) -> Result<(), Failure> {
    let slot = Slot::of_key(&key.name);
    let mut staging = Staging::new(key);
    loop {
        let batch: Vec<(Slot, &[u8])> = staging.batch().iter().map(|command| (slot, &command[..])).collect();
        let outcomes = heads.exchange(&batch);
        match staging.advance(outcomes) {
            WriteStep::Continue => {}
            WriteStep::Wait(cause) => heads.wait(cause)?,
            WriteStep::Written | WriteStep::Exists | WriteStep::Expired => return Ok(()),
            WriteStep::Failed(failure) => return Err(failure),
        }
    }
}
