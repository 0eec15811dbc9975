//! Merges sets, hashes and sorted sets: adds the members that the mesh's value lacks, and finds the
//! old fields and scores that it has with other values. All commands can be repeated.

use bytes::Bytes;
use keyval_client::command;
use keyval_engine::values::hash::Field;
use keyval_engine::values::rebuild::Command;
use keyval_engine::values::sorted_set::Member;
use keyval_messages::client::Reply;
use keyval_types::Slot;

use super::merging::{Merge, refused};
use super::present::{Answer, ask};
use crate::backup::Failure;
use crate::backup::heads::Heads;
use crate::backup::scalars::Blob;
use crate::backup::value::{Key, Value};

/// Groups are sent once their members have this size.
const PIPELINE_BYTES: usize = 256 << 10;

const MEMBERS_PER_GROUP: usize = 100;

/// A longer member gains little from a group, and is sent alone.
const MAX_GROUPED_BYTES: usize = 1 << 10;

/// What a member counts for besides its bytes.
const MEMBER_OVERHEAD_BYTES: usize = 16;

/// Members of one key that one command adds, and another reads.
#[derive(Clone, Copy)]
enum Group<'a> {
    Set(&'a [Blob]),
    /// Several fields are added only if the hash has none of them, and have no expiry.
    Hash(&'a [Field]),
    SortedSet(&'a [Member]),
}

/// Divides members into groups. `is_alone` names those that need a command of their own.
fn divide<T>(members: &[T], is_alone: impl Fn(&T) -> bool) -> impl Iterator<Item = &[T]> {
    let runs = members.chunk_by(move |one, other| !is_alone(one) && !is_alone(other));
    runs.flat_map(|run| run.chunks(MEMBERS_PER_GROUP))
}

impl<'a> Group<'a> {
    fn all_of(value: &'a Value) -> Vec<Self> {
        let is_long = |bytes: usize| bytes > MAX_GROUPED_BYTES;
        match value {
            Value::Set(members) => divide(members, |member| is_long(member.len())).map(Self::Set).collect(),
            Value::Hash(fields) => {
                let is_alone = |it: &Field| it.expires_ms.is_some() || is_long(it.name.len() + it.value.len());
                divide(fields, is_alone).map(Self::Hash).collect()
            }
            Value::SortedSet(all) => divide(all, |it| is_long(it.member.len())).map(Self::SortedSet).collect(),
            _ => Vec::new(),
        }
    }

    fn names(self) -> Vec<&'a [u8]> {
        match self {
            Self::Set(members) => members.iter().map(|member| &member[..]).collect(),
            Self::Hash(fields) => fields.iter().map(|field| &field.name[..]).collect(),
            Self::SortedSet(members) => members.iter().map(|scored| &scored.member[..]).collect(),
        }
    }

    fn bytes(self) -> usize {
        let values = if let Self::Hash(fields) = self { fields.iter().map(|it| it.value.len()).sum() } else { 0 };
        values + self.names().iter().map(|name| name.len() + MEMBER_OVERHEAD_BYTES).sum::<usize>()
    }

    fn add(self, key: &[u8]) -> Command {
        match self {
            Self::Set(_) => command(&[vec![&b"SADD"[..], key], self.names()].concat()),
            Self::Hash([Field { name, value, expires_ms: None }]) => {
                command(&[&b"HSETNX"[..], key, &name[..], &value[..]])
            }
            Self::Hash(fields) => {
                let time = fields[0].expires_ms.map(|time| time.to_string());
                let count = fields.len().to_string();
                let mut arguments = vec![&b"HSETEX"[..], key, b"FNX"];
                arguments.extend(time.iter().flat_map(|time| [&b"PXAT"[..], time.as_bytes()]));
                arguments.extend([&b"FIELDS"[..], count.as_bytes()]);
                arguments.extend(fields.iter().flat_map(|field| [&field.name[..], &field.value[..]]));
                command(&arguments)
            }
            Self::SortedSet(members) => {
                let mut arguments = vec![Bytes::from("ZADD"), Bytes::copy_from_slice(key), Bytes::from("NX")];
                for Member { member, score } in members {
                    arguments.extend([Bytes::from(format!("{:e}", score.0)), member.0.clone()]);
                }
                command(&arguments)
            }
        }
    }

    /// Whether the reply to [`Self::add`] proves that the mesh's value has all of the group.
    fn is_added(self, reply: &Reply) -> bool {
        match self {
            Self::Set(_) => true,
            Self::Hash(_) => *reply == Reply::Integer(1),
            Self::SortedSet(members) => *reply == Reply::Integer(members.len() as i64),
        }
    }

    fn read(self, key: &[u8]) -> Command {
        let name = match self {
            Self::Set(_) => "SMISMEMBER",
            Self::Hash(_) => "HMGET",
            Self::SortedSet(_) => "ZMSCORE",
        };
        command(&[vec![name.as_bytes(), key], self.names()].concat())
    }

    /// Compares a member with its element in the reply to [`Self::read`]. None if it is missing.
    fn is_equal(self, index: usize, present: &Reply) -> Option<bool> {
        match (self, present) {
            (Self::Set(_), _) => (*present == Reply::Integer(1)).then_some(true),
            (Self::Hash(fields), Reply::Bulk(value)) => Some(fields[index].value.0 == *value),
            (Self::SortedSet(members), Reply::Bulk(score)) => {
                Some(String::from_utf8_lossy(score).parse::<f64>() == Ok(members[index].score.0))
            }
            _ => None,
        }
    }
}

/// A group, and the position of its key.
type Task<'a> = (usize, Group<'a>);

pub struct Merger<'a, 'h, 'c> {
    heads: &'h mut Heads<'c>,
    keys: &'a [&'a Key],
    /// By key.
    merges: Vec<Merge>,
}

impl<'a, 'h, 'c> Merger<'a, 'h, 'c> {
    /// Merges those of the keys that have members, or unless it `writes` tells what that would do.
    /// The others stay [`Merge::Needless`].
    pub fn run(heads: &'h mut Heads<'c>, keys: &'a [&'a Key], writes: bool) -> Result<Vec<Merge>, Failure> {
        let mut merger = Self { heads, keys, merges: vec![Merge::Needless; keys.len()] };
        let mut tasks = Vec::new();
        let mut bytes = 0;
        for (index, key) in keys.iter().enumerate() {
            for group in Group::all_of(&key.value) {
                tasks.push((index, group));
                bytes += group.bytes();
                if bytes >= PIPELINE_BYTES {
                    merger.send(std::mem::take(&mut tasks), writes)?;
                    bytes = 0;
                }
            }
        }
        merger.send(tasks, writes)?;
        Ok(merger.merges)
    }

    fn send(&mut self, mut tasks: Vec<Task<'a>>, writes: bool) -> Result<(), Failure> {
        let mut doubtful = if writes { Vec::new() } else { std::mem::take(&mut tasks) };
        while !tasks.is_empty() {
            let answers = self.ask(&tasks, Group::add)?;
            for ((index, group), answer) in std::mem::take(&mut tasks).into_iter().zip(answers) {
                match (answer, group) {
                    (Err(why), _) => self.note(index, refused(why)?),
                    (Ok(reply), _) if group.is_added(&reply) => self.note(index, Merge::Whole { redelivers: false }),
                    (Ok(_), Group::Hash(fields @ [_, _, ..])) => {
                        tasks.extend(fields.chunks(1).map(|field| (index, Group::Hash(field))));
                    }
                    (Ok(_), _) => doubtful.push((index, group)),
                }
            }
        }
        for ((index, group), answer) in doubtful.iter().copied().zip(self.ask(&doubtful, Group::read)?) {
            let present = match answer {
                Ok(Reply::Array(present)) => present,
                Err(why) if !writes => {
                    self.note(index, refused(why)?);
                    continue;
                }
                _ => {
                    self.note(index, Merge::Partial);
                    continue;
                }
            };
            for (position, element) in present.iter().enumerate() {
                match group.is_equal(position, element) {
                    Some(true) => {}
                    None if !writes => self.note(index, Merge::Whole { redelivers: false }),
                    // A member that is gone by now may have kept the old one out.
                    Some(false) | None => self.note(index, Merge::Partial),
                }
            }
        }
        Ok(())
    }

    fn ask(&mut self, tasks: &[Task<'a>], encode: fn(Group<'a>, &[u8]) -> Command) -> Result<Vec<Answer>, Failure> {
        let to_command = |(index, group): &Task<'a>| {
            let name = &self.keys[*index].name;
            (Slot::of_key(name), encode(*group, name))
        };
        let commands: Vec<_> = tasks.iter().map(to_command).collect();
        ask(self.heads, &commands)
    }

    /// The result of a key is the worst of its groups'.
    fn note(&mut self, index: usize, merge: Merge) {
        if merge > self.merges[index] {
            self.merges[index] = merge;
        }
    }
}
