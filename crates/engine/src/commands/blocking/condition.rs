//! What a blocked command waits for.

use bytes::Bytes;

use crate::commands::streams::read;
use crate::commands::{Call, Txn};
use crate::keyspace::{Keyspace, Kind};
use crate::values::stream::{Stream, StreamId};

/// A state of one key in which another attempt ends the command, with a result or with an error.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// The key holds a collection of this kind.
    Holds(Kind),
    /// The key holds a stream with an entry after this ID.
    EntryAfter(StreamId),
    /// The group with this name has an entry to deliver, or is gone.
    Undelivered(Bytes),
    /// The same, or the group has an entry that has been pending for so many milliseconds.
    Claimable(Bytes, u64),
}

/// No more claimable entries are counted, because each takes a lookup. Waiters take turns at the rest.
const MAX_COUNTED_CLAIMABLE: usize = 256;

fn stream_at<'a>(keyspace: &'a Keyspace, key: &[u8], wall_ms: u64) -> Option<Stream<'a>> {
    let collection = keyspace.get(key, wall_ms).and_then(|entry| keyspace.collection(entry));
    collection.filter(|collection| collection.kind() == Kind::Stream).map(Stream::of)
}

impl Condition {
    /// Whether a command consumes what it waits for, so that waiters have to take turns.
    pub fn is_exclusive(&self) -> bool {
        !matches!(self, Self::EntryAfter(_))
    }

    /// The consumer group that the command reads from.
    pub fn group(&self) -> Option<&Bytes> {
        match self {
            Self::Undelivered(group) | Self::Claimable(group, _) => Some(group),
            Self::Holds(_) | Self::EntryAfter(_) => None,
        }
    }

    /// The Unix time in milliseconds from which a key is in this state even if nothing is written.
    pub fn due_ms(&self, keyspace: &Keyspace, key: &[u8], wall_ms: u64) -> Option<u64> {
        let Self::Claimable(group, min_idle_ms) = self else { return None };
        let first = stream_at(keyspace, key, wall_ms)?.claim_order(group).next()?;
        Some(if *min_idle_ms == 0 { 0 } else { first.delivered_ms.saturating_add(*min_idle_ms) })
    }

    /// How many elements a key has for commands that wait for this state. `usize::MAX` if it ends any number of them.
    pub fn elements(&self, keyspace: &Keyspace, key: &[u8], wall_ms: u64) -> usize {
        if !self.is_met(keyspace, key, wall_ms) {
            return 0;
        }
        let collection = keyspace.get(key, wall_ms).and_then(|entry| keyspace.collection(entry));
        let count = collection.and_then(|collection| match self {
            Self::Holds(_) => Some(collection.len()),
            Self::Undelivered(name) if collection.kind() == Kind::Stream => {
                let stream = Stream::of(collection);
                Some(stream.entries(read::unread(stream, stream.group(name)?.last_id)?).len())
            }
            Self::Claimable(name, min_idle_ms) if collection.kind() == Kind::Stream => {
                let stream = Stream::of(collection);
                let new = read::unread(stream, stream.group(name)?.last_id).map_or(0, |ids| stream.entries(ids).len());
                let idle = stream.claim_order(name).take_while(|pending| pending.idle_ms(wall_ms) >= *min_idle_ms);
                Some(new + idle.take(MAX_COUNTED_CLAIMABLE).count())
            }
            Self::Undelivered(_) | Self::Claimable(..) | Self::EntryAfter(_) => None,
        });
        count.unwrap_or(usize::MAX)
    }

    /// Whether a key is in this state.
    pub fn is_met(&self, keyspace: &Keyspace, key: &[u8], wall_ms: u64) -> bool {
        let collection = keyspace.get(key, wall_ms).and_then(|entry| keyspace.collection(entry));
        let stream = collection.filter(|collection| collection.kind() == Kind::Stream).map(Stream::of);
        match self {
            Self::Holds(kind) => collection.is_some_and(|collection| collection.kind() == *kind),
            Self::EntryAfter(id) => stream.is_some_and(|stream| read::unread(stream, *id).is_some()),
            Self::Undelivered(name) | Self::Claimable(name, _) => {
                let found = stream.and_then(|stream| Some((stream, stream.group(name)?)));
                found.is_none_or(|(stream, group)| read::unread(stream, group.last_id).is_some())
                    || self.due_ms(keyspace, key, wall_ms).is_some_and(|due_ms| due_ms <= wall_ms)
            }
        }
    }
}

/// The keys that a blocking command would wait on, in its order, each with its condition. Empty if the command cannot wait.
pub fn conditions<'a>(call: Call<'a>, txn: &mut Txn<'_>) -> Vec<(&'a [u8], Condition)> {
    let holding = |kind, count| call.keys().take(count).map(|key| (key, Condition::Holds(kind))).collect();
    match call.command.name {
        "xread" | "xreadgroup" => read::conditions(txn, call.args, call.command.writes()).unwrap_or_default(),
        "blmove" | "brpoplpush" => holding(Kind::List, 1),
        "blpop" | "brpop" | "blmpop" => holding(Kind::List, usize::MAX),
        "bzpopmin" | "bzpopmax" | "bzmpop" => holding(Kind::SortedSet, usize::MAX),
        _ => Vec::new(),
    }
}
