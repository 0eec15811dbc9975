//! Chooses the collections that clients work on.
//!
//! A few pairs of keys are active at a time, and their types rotate. A pair is retired before its history gets too wide to search.
//! Retired pairs are still read for a while, which checks data that has been through moves and failovers, and are then deleted.
//!
//! One more pair of each type is never retired and has no history. It gets the commands that depend on the clock or on randomness,
//! and is written after it was recovered from an archive. Only the comparisons of replicas check it.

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

/// Few pairs are active, so that clients contend for them.
const ACTIVE_PAIRS: usize = 2;

/// A pair is retired after this many commands.
const MAX_COMMANDS: u32 = 50;

/// A pair is retired after this many writes of unknown outcome.
const MAX_UNKNOWN: u32 = 2;

/// The oldest retired pair is deleted when there are more.
const MAX_RETIRED: usize = 6;

/// The percentage of writes that go to the pairs without a history.
const UNCHECKED_WRITES: u32 = 25;

/// The percentage of reads that go to retired pairs.
const RETIRED_READS: u32 = 15;

/// The pairs of collections, which all clients share.
#[derive(Debug, Default)]
pub(super) struct Pairs {
    active: Vec<Active>,
    /// The retired pairs, oldest first.
    retired: VecDeque<u32>,
    next: u32,
}

#[derive(Debug, Default)]
struct Active {
    pair: u32,
    commands: u32,
    unknown: u32,
    /// The generation in which the history is checked.
    generation: Option<Generation>,
}

/// A command that is in flight.
#[derive(Clone, Debug)]
pub(super) struct Request {
    /// The first key of the pair.
    pub key: Bytes,
    /// None if the pair has no history.
    pair: Option<u32>,
    command: String,
    is_read: bool,
}

impl Pairs {
    /// The next command. `unique` is a number that no other command writes.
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

    /// The command that deletes the oldest retired pair.
    pub fn delete_oldest(&mut self, habits: &Workload) -> Option<Request> {
        Some(Request::checked(habits, self.retired.pop_front()?, format!("DEL {KEY_A} {KEY_B}"), false))
    }

    /// Notes the outcome of a command.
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

    /// The command with the real keys.
    pub fn arguments(&self) -> Vec<Bytes> {
        let argument = |word: &str| match word {
            KEY_A => self.key.clone(),
            KEY_B => self.second_key(),
            _ => Bytes::copy_from_slice(word.as_bytes()),
        };
        self.command.split(' ').map(argument).collect()
    }

    /// The entry for the pair's history, if it has one.
    pub fn finish(
        self,
        mut came: CallOutcome,
        start: (Time, Generation),
        end: (Time, Generation),
    ) -> Option<CollectionCall> {
        // XREADGROUP replies with the name of the key.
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

/// The first key of a pair. Its hash tag keeps the second key in the same slot.
fn key(habits: &Workload, prefix: &str, pair: u32) -> Bytes {
    habits.key_name(pair, &format!("{{{prefix}:{pair}}}"))
}
