//! Chooses the collections that clients work on.
//!
//! A few pairs of keys are active at a time, and their types rotate. A pair is retired before its history gets too expensive to check.
//! Retired pairs are still read for a while, which checks data that has been through moves and failovers, and are then deleted.
//!
//! One more pair of each type is never retired, and its history is not recorded. It gets the commands that depend on the clock or on
//! randomness, and is still written after a recovery from an archive. Only the comparisons of replicas check it.

use std::collections::VecDeque;

use bytes::Bytes;
use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::commands::Generator;
use super::{Workload, chance};
use crate::checker::{CallOutcome, CollectionCall, KEY_A, KEY_B};
use crate::clock::Time;
use keyval_engine::keyspace::Kind;
use keyval_messages::client::Reply;
use keyval_types::Generation;

/// How many pairs of collection keys clients write at a time. It is small, so that clients contend for them.
const ACTIVE_PAIRS: usize = 2;

/// Clients stop writing a pair of keys after this many commands, to keep its history cheap to check.
const MAX_COMMANDS: u32 = 50;

/// Clients stop writing a pair of keys after this many writes of unknown outcome, to keep its history cheap to check.
const MAX_UNKNOWN: u32 = 2;

/// How many retired key pairs (no longer written, but still read) are kept. Beyond that, the oldest is deleted.
const MAX_RETIRED: usize = 6;

/// The percentage of writes that go to keys whose history is not checked, and which may so get time-dependent or random commands.
const UNCHECKED_WRITES: u32 = 25;

/// The percentage of reads that go to retired key pairs, which clients no longer write.
const RETIRED_READS: u32 = 15;

/// The pairs of collection keys that are in use, which all clients share.
#[derive(Debug, Default)]
pub(super) struct Pairs {
    active: Vec<Active>,
    /// The key pairs that clients still read but no longer write, oldest first.
    retired: VecDeque<u32>,
    next: u32,
}

#[derive(Debug, Default)]
struct Active {
    pair: u32,
    commands: u32,
    unknown: u32,
    /// The range's generation when these keys were first used. A change means possible data loss, so clients move to other keys.
    generation: Option<Generation>,
}

/// A client's command on a pair of collection keys, from when it is chosen until its outcome is known.
#[derive(Clone, Debug)]
pub(super) struct Request {
    /// The first of the two keys that the command works on. The second is derived from it.
    pub key: Bytes,
    /// The number of the key pair. None for keys whose history is not checked.
    pair: Option<u32>,
    command: String,
    is_read: bool,
}

impl Pairs {
    /// Chooses a client's next collection command. `unique` is a number that no other command writes.
    pub fn choose(&mut self, habits: &Workload, writes: bool, unique: u64, random: &mut ChaCha8Rng) -> Request {
        if writes
            && self.retired.len() > MAX_RETIRED
            && let Some(deletion) = self.delete_oldest(habits)
        {
            return deletion;
        }
        if writes && chance(UNCHECKED_WRITES, random) {
            let number = random.gen_range(0..Kind::ALL.len() as u32);
            let command = Generator { unique, long: habits.long, random }.unchecked_write(kind(number));
            return Request { key: key(habits, "unchecked", number), pair: None, command, is_read: false };
        }
        let pair = match !writes && !self.retired.is_empty() && chance(RETIRED_READS, random) {
            true => self.retired[random.gen_range(0..self.retired.len())],
            false => self.use_active(random),
        };
        let mut generator = Generator { unique, long: habits.long, random };
        let command = if writes { generator.write(kind(pair)) } else { generator.read(kind(pair)) };
        Request::checked(habits, pair, command, !writes)
    }

    /// The command that deletes the oldest pair of keys that clients no longer write.
    pub fn delete_oldest(&mut self, habits: &Workload) -> Option<Request> {
        Some(Request::checked(habits, self.retired.pop_front()?, format!("DEL {KEY_A} {KEY_B}"), false))
    }

    /// Records a command's outcome, and stops using its keys if too many outcomes are unknown or their range has lost data.
    pub fn record(&mut self, call: &CollectionCall) {
        let Some(active) = self.active.iter_mut().find(|active| active.pair == call.pair) else { return };
        active.unknown += u32::from(call.came == CallOutcome::Unknown && !call.is_read);
        let generation = *active.generation.get_or_insert(call.start.1);
        if active.unknown >= MAX_UNKNOWN || generation != call.end.1 {
            self.retire(call.pair);
        }
    }

    fn use_active(&mut self, random: &mut ChaCha8Rng) -> u32 {
        while self.active.len() < ACTIVE_PAIRS {
            self.active.push(Active { pair: self.next, ..Active::default() });
            self.next += 1;
        }
        let active = &mut self.active[random.gen_range(0..ACTIVE_PAIRS)];
        active.commands += 1;
        let pair = active.pair;
        if active.commands == MAX_COMMANDS {
            self.retire(pair);
        }
        pair
    }

    fn retire(&mut self, pair: u32) {
        self.active.retain(|active| active.pair != pair);
        self.retired.push_back(pair);
    }
}

impl Request {
    fn checked(habits: &Workload, pair: u32, command: String, is_read: bool) -> Self {
        Self { key: key(habits, "pair", pair), pair: Some(pair), command, is_read }
    }

    /// The command's arguments, with the placeholders `A` and `B` replaced by the real key names.
    pub fn arguments(&self) -> Vec<Bytes> {
        let argument = |word: &str| match word {
            KEY_A => self.key.clone(),
            KEY_B => self.second_key(),
            _ => Bytes::copy_from_slice(word.as_bytes()),
        };
        self.command.split(' ').map(argument).collect()
    }

    /// Turns the finished command into an entry for the checker. None if the history of its keys is not checked.
    pub fn finish(
        self,
        mut came: CallOutcome,
        start: (Time, Generation),
        end: (Time, Generation),
    ) -> Option<CollectionCall> {
        // In RESP3, the list of streams in a reply looks like any map.
        if let CallOutcome::Answer(Reply::Map(streams)) = &mut came
            && streams.iter().all(|(_, entries)| matches!(entries, Reply::Array(_)))
        {
            came = CallOutcome::Answer(Reply::NestedMap(std::mem::take(streams)));
        }
        // XREADGROUP replies with the key's name. Replace it with the placeholder that the reference model uses.
        if let CallOutcome::Answer(Reply::NestedMap(streams)) = &mut came {
            for (name, _) in streams {
                match name {
                    Reply::Bulk(key) if *key == self.key => *key = KEY_A.into(),
                    Reply::Bulk(key) if *key == self.second_key() => *key = KEY_B.into(),
                    _ => {}
                }
            }
        }
        Some(CollectionCall { pair: self.pair?, command: self.command, is_read: self.is_read, came, start, end })
    }

    fn second_key(&self) -> Bytes {
        [&self.key[..], b":b"].concat().into()
    }
}

fn kind(pair: u32) -> Kind {
    Kind::ALL[pair as usize % Kind::ALL.len()]
}

/// The name of the first key of a pair. Its hash tag keeps the second key in the same slot.
fn key(habits: &Workload, prefix: &str, pair: u32) -> Bytes {
    habits.key_name(pair, &format!("{{{prefix}:{pair}}}"))
}
