//! Merges restored collections with those that clients have created since, while they go on writing.
//!
//! Sets, hashes and sorted sets get their missing members, with commands that can be repeated. A list
//! or stream is first built under a temporary key. A script then joins the two in bounded steps, each
//! of which moves on from the state that it finds, so it can be repeated too.

use std::collections::HashSet;
use std::time::Instant;

use bytes::Bytes;
use keyval_client::{ClientError, command};
use keyval_engine::values::hash::Field;
use keyval_engine::values::rebuild::{Command, Commands};
use keyval_engine::values::sorted_set::Member;
use keyval_engine::values::stream::StreamId;
use keyval_engine::values::stream::items::{Entry, StreamItem};
use keyval_messages::client::Reply;
use keyval_os::clock::wall_ms;
use keyval_types::Slot;

use super::present::{self, ask};
use super::report::Resolution;
use crate::backup::Failure;
use crate::backup::heads::Heads;
use crate::backup::scalars::Blob;
use crate::backup::staging::{Staging, Step, TTL_MS, temporary_name};
use crate::backup::value::{Key, Value};

const LIST_SCRIPT: &str = include_str!("merge_list.lua");
const STREAM_SCRIPT: &str = include_str!("merge_stream.lua");

/// The limits of one step of a script. Lua cannot unpack many more elements.
const MAX_STEP_ELEMENTS: usize = 4_000;
const MAX_STEP_BYTES: usize = 8 << 20;

/// Commands for missing members are sent once they have this size.
const PIPELINE_BYTES: usize = 256 << 10;

const MEMBERS_PER_ZADD: usize = 100;

/// A hash with more fields than this is worth round trips of its own, in which they go in groups.
const LARGE_HASH_FIELDS: usize = 1_000;
const FIELDS_PER_GROUP: usize = 100;
const GROUPS_PER_ROUND_TRIP: usize = 20;

/// A longer field gains little from a group, and is sent alone.
const MAX_GROUPED_FIELD_BYTES: usize = 1 << 10;

/// How long building a temporary key may take. The script's steps then renew its TTL.
const BUILD_TIME_MS: u64 = 3_600_000;

pub const OTHER_TYPE: &str = "the present value has another type";
pub const SHARED_ELEMENTS: &str = "the list has some of the old elements already";

pub fn left(why: impl Into<String>) -> Resolution {
    Resolution::Left { why: Some(why.into()) }
}

/// Merges each key with the mesh's. One that cannot be merged is [`Resolution::Left`].
pub fn merge(heads: &mut Heads<'_>, keys: &[&Key]) -> Result<Vec<Resolution>, Failure> {
    let mut resolutions = Vec::new();
    let mut pipeline = Pipeline::default();
    for (index, key) in keys.iter().enumerate() {
        let Some(commands) = add_missing(heads, key)? else {
            resolutions.push(merge_sequence(heads, key)?);
            continue;
        };
        resolutions.push(Resolution::Merged { redelivers: false });
        let slot = Slot::of_key(&key.name);
        for command in commands {
            pipeline.bytes += command.len();
            pipeline.commands.push((slot, command));
            pipeline.keys.push(index);
            if pipeline.bytes >= PIPELINE_BYTES {
                std::mem::take(&mut pipeline).send(heads, &mut resolutions)?;
            }
        }
    }
    pipeline.send(heads, &mut resolutions)?;
    Ok(resolutions)
}

#[derive(Default)]
struct Pipeline {
    commands: Vec<(Slot, Command)>,
    /// The position of each command's key.
    keys: Vec<usize>,
    bytes: usize,
}

impl Pipeline {
    fn send(self, heads: &mut Heads<'_>, resolutions: &mut [Resolution]) -> Result<(), Failure> {
        for (index, answer) in self.keys.into_iter().zip(ask(heads, &self.commands)?) {
            if let Err(why) = answer {
                resolutions[index] = refused(why)?;
            }
        }
        Ok(())
    }
}

/// A refusal leaves one key unmerged, unless it would meet the others too.
fn refused(why: String) -> Result<Resolution, Failure> {
    match why.split(' ').next() {
        Some("OOM" | "NOPERM" | "READONLY") => Err(ClientError::Refused(why).into()),
        Some("WRONGTYPE") => Ok(left(OTHER_TYPE)),
        _ => Ok(left(why)),
    }
}

/// The commands that add the members which a set, hash or sorted set lacks. Most fields of a large
/// hash are added at once instead.
fn add_missing<'a>(heads: &mut Heads<'_>, key: &'a Key) -> Result<Option<Commands<'a>>, Failure> {
    let name = &key.name[..];
    Ok(match &key.value {
        Value::Set(_) => Some(key.value.rebuild(key.name.clone())),
        Value::Hash(fields) if fields.len() > LARGE_HASH_FIELDS => {
            let rest = add_field_groups(heads, name, fields)?;
            Some(Box::new(rest.into_iter().map(move |field| add_field(name, field))))
        }
        Value::Hash(fields) => Some(Box::new(fields.iter().map(move |field| add_field(name, field)))),
        Value::SortedSet(all) => Some(Box::new(all.chunks(MEMBERS_PER_ZADD).map(move |some| add_scored(name, some)))),
        _ => None,
    })
}

/// Adds each group of fields of which the hash has none. Returns the fields that are left to add one by one.
fn add_field_groups<'a>(heads: &mut Heads<'_>, key: &[u8], fields: &'a [Field]) -> Result<Vec<&'a Field>, Failure> {
    let fits =
        |field: &&Field| field.expires_ms.is_none() && field.name.len() + field.value.len() <= MAX_GROUPED_FIELD_BYTES;
    let (grouped, mut rest): (Vec<&Field>, Vec<&Field>) = fields.iter().partition(fits);
    let slot = Slot::of_key(key);
    for some in grouped.chunks(FIELDS_PER_GROUP * GROUPS_PER_ROUND_TRIP) {
        let commands: Vec<_> = some.chunks(FIELDS_PER_GROUP).map(|group| (slot, add_group(key, group))).collect();
        for (group, answer) in some.chunks(FIELDS_PER_GROUP).zip(ask(heads, &commands)?) {
            if answer != Ok(Reply::Integer(1)) {
                rest.extend(group);
            }
        }
    }
    Ok(rest)
}

fn add_group(key: &[u8], fields: &[&Field]) -> Command {
    let count = fields.len().to_string();
    let mut arguments = vec![&b"HSETEX"[..], key, b"FNX", b"FIELDS", count.as_bytes()];
    arguments.extend(fields.iter().flat_map(|field| [&field.name[..], &field.value[..]]));
    command(&arguments)
}

fn add_field(key: &[u8], Field { name, value, expires_ms }: &Field) -> Command {
    let Some(time) = expires_ms else { return command(&[&b"HSETNX"[..], key, &name[..], &value[..]]) };
    let time = time.to_string();
    command(&[&b"HSETEX"[..], key, b"FNX", b"PXAT", time.as_bytes(), b"FIELDS", b"1", &name[..], &value[..]])
}

fn add_scored(key: &[u8], members: &[Member]) -> Command {
    let mut arguments = vec![Bytes::from("ZADD"), Bytes::copy_from_slice(key), Bytes::from("NX")];
    for Member { member, score } in members {
        arguments.extend([Bytes::from(format!("{:e}", score.0)), member.0.clone()]);
    }
    command(&arguments)
}

fn merge_sequence(heads: &mut Heads<'_>, key: &Key) -> Result<Resolution, Failure> {
    if !matches!(key.value, Value::List(_) | Value::Stream(_)) {
        return Ok(left(format!("a value of type {} cannot be merged", key.value.type_name())));
    }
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
    if let Some(resolution) = obstacle {
        return Ok(resolution);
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
fn list_overlap(old: &[Blob], new: &[Blob]) -> Option<Resolution> {
    let present: HashSet<&[u8]> = new.iter().map(|element| &element[..]).collect();
    if !old.iter().any(|element| present.contains(&element[..])) {
        return None;
    }
    // Clients may have pushed between the steps of an earlier merge.
    let mut rest = new.iter();
    let has_all = old.iter().all(|element| rest.any(|other| other == element));
    Some(if has_all { Resolution::RestoredEarlier } else { left(SHARED_ELEMENTS) })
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

/// Whether the stream has all the old entries and groups. The script checks that the IDs allow a merge.
fn stream_overlap(old: &[StreamItem], new: &[StreamItem]) -> Option<Resolution> {
    let mut rest = entries(new);
    let has_all = entries(old).all(|entry| rest.any(|other| other == entry))
        && group_names(old).is_subset(&group_names(new))
        && last_id(old) <= last_id(new);
    has_all.then_some(Resolution::RestoredEarlier)
}

/// Builds the old value under a temporary key, and runs the script until it has joined the two.
fn join(heads: &mut Heads<'_>, key: &Key, step: usize) -> Result<Resolution, Failure> {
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
        let was_uncertain = heads.last_uncertain.is_some_and(|at| at >= start);
        match answer {
            Ok(Reply::Simple(word)) => match &word[..] {
                "more" => {}
                "merged" => return Ok(Resolution::Merged { redelivers: false }),
                "rewound" => return Ok(Resolution::Merged { redelivers: true }),
                // The attempt with the unknown outcome took the last step.
                "gone" if was_uncertain => return Ok(Resolution::Merged { redelivers: !last_old_id.is_empty() }),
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
            Step::Continue => {}
            Step::Wait(cause) => heads.wait(cause)?,
            Step::Written | Step::Exists | Step::Expired => return Ok(()),
            Step::Failed(failure) => return Err(failure),
        }
    }
}
