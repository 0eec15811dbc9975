//! The client of the caches. It writes keys of all sizes and several types, of which half have an expiry, and reads recent ones.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::{Database, RangeId};
use rand::Rng;
use rand::seq::SliceRandom;

use super::evictions::{EXPIRING, key_name};
use crate::network::Host;
use crate::world::requests::Payload;
use crate::world::{RequestOutcome, Requester, World};

/// How many keys the client keeps in the main cache and in each other one. It deletes older ones, so that a cache which evicts nothing
/// does not take all memory for good.
const MAX_KEYS: (usize, usize) = (400, 40);

const MAX_IN_FLIGHT: usize = 8;

const TIMEOUT: Duration = Duration::from_secs(4);

/// The longest value or element, in bytes.
const MAX_VALUE_BYTES: usize = 1_200;

/// The commands that write a key without an expiry, each with the arguments between the key and the value.
const LASTING_WRITES: [(&str, &[&str]); 5] =
    [("SET", &[]), ("RPUSH", &["first"]), ("SADD", &["first"]), ("HSET", &["field"]), ("ZADD", &["1"])];

/// An expiry in seconds that no run reaches, whatever its clocks do.
const LONG_TTL: &str = "1000000";

#[derive(Debug)]
pub(super) struct Cache {
    /// The prefix of its keys, and the name of its group if it has one.
    pub name: &'static str,
    pub database: Database,
    /// The keys that may exist, oldest first.
    pub keys: VecDeque<Bytes>,
    /// Whether the last reply was `OOM`.
    is_full: bool,
}

impl Cache {
    pub fn new(name: &'static str, database: Database) -> Self {
        Self { name, database, keys: VecDeque::new(), is_full: false }
    }
}

fn command(name: &'static str, key: Bytes, rest: impl IntoIterator<Item = String>) -> Vec<Bytes> {
    [Bytes::from(name), key].into_iter().chain(rest.into_iter().map(Bytes::from)).collect()
}

impl World {
    pub(super) fn send_cache_command(&mut self) {
        let Some(at) = self.any_running_host().filter(|_| self.pressure.pending.len() < MAX_IN_FLIGHT) else { return };
        let cache = if self.random.gen_ratio(1, 3) { 0 } else { self.random.gen_range(0..self.pressure.caches.len()) };
        let command = self.draw_deletion(cache).or_else(|| self.draw_read(cache));
        let command = command.unwrap_or_else(|| self.draw_write(cache));
        let id = self.send_to_cache(at, cache, command, Requester::Nobody);
        self.pressure.pending.insert(id, cache);
    }

    fn draw_deletion(&mut self, index: usize) -> Option<Vec<Bytes>> {
        let cache = &mut self.pressure.caches[index];
        let max_keys = if index == 0 { MAX_KEYS.0 } else { MAX_KEYS.1 };
        if cache.keys.len() <= max_keys && !std::mem::take(&mut cache.is_full) {
            return None;
        }
        Some(command("DEL", cache.keys.pop_front()?, []))
    }

    fn draw_read(&mut self, cache: usize) -> Option<Vec<Bytes>> {
        let age = self.random.gen_range(0..8);
        let key = self.pressure.caches[cache].keys.iter().rev().nth(age).filter(|_| self.random.gen_ratio(1, 5))?;
        Some(command("TOUCH", key.clone(), []))
    }

    fn draw_write(&mut self, cache: usize) -> Vec<Bytes> {
        let value = "v".repeat(self.random.gen_range(MAX_VALUE_BYTES / 8..=MAX_VALUE_BYTES));
        let command = if self.random.gen_ratio(1, 2) {
            let seconds = self.random.gen_range(5..90_u32).to_string();
            command("SET", self.new_key(cache, EXPIRING), [value, "EX".to_owned(), seconds])
        } else {
            let (name, arguments) = *LASTING_WRITES.choose(&mut self.random).expect("the list is not empty");
            command(name, self.new_key(cache, name), arguments.iter().map(|it| (*it).to_owned()).chain([value]))
        };
        self.pressure.caches[cache].keys.push_back(command[1].clone());
        command
    }

    fn new_key(&mut self, cache: usize, kind: &str) -> Bytes {
        let id = self.next_id();
        key_name(self.pressure.caches[cache].name, self.oldest_version_in_use(), id, kind)
    }

    fn send_to_cache(&mut self, at: Host, cache: usize, command: Vec<Bytes>, requester: Requester) -> u64 {
        let database = self.pressure.caches[cache].database;
        self.submit(at, Payload::InDatabase(database, command), requester, TIMEOUT)
    }

    /// Handles the outcome of a request, if the client of the caches has sent it.
    pub(in crate::world) fn on_cache_outcome(&mut self, id: u64, outcome: &RequestOutcome) {
        if let Some(cache) = self.pressure.pending.remove(&id) {
            self.pressure.caches[cache].is_full = self.count_reply(outcome);
        }
    }

    /// Returns whether the reply is `OOM`.
    fn count_reply(&mut self, outcome: &RequestOutcome) -> bool {
        let RequestOutcome::Reply(reply) = outcome else { return false };
        let is_oom = matches!(reply, Reply::Error(error) if error.starts_with("OOM"));
        if is_oom {
            self.pressure.count("memory_OOM_replies");
        } else if !matches!(reply, Reply::Error(_)) {
            self.pressure.count("memory_cache_commands");
        }
        is_oom
    }

    /// The number of caches. The first is the main one.
    pub(crate) fn cache_count(&self) -> usize {
        self.pressure.caches.len()
    }

    /// Writes one more key that outlasts the run, and waits for the outcome. Returns the key's range if the reply is `OOM`.
    pub(crate) fn add_to_cache(&mut self, cache: usize) -> Option<RangeId> {
        // Any other node may have left the mesh and exited.
        let at = self.commander()?.host;
        let value = "v".repeat(MAX_VALUE_BYTES * 3 / 4);
        let command = match self.random.gen_ratio(1, 2) {
            true => command("SET", self.new_key(cache, EXPIRING), [value, "EX".to_owned(), LONG_TTL.to_owned()]),
            false => command("SET", self.new_key(cache, "SET"), [value]),
        };
        let range = self.newest_dictionary()?.locator(self.pressure.caches[cache].database).range_of(&command[1]);
        let id = self.send_to_cache(at, cache, command, Requester::Story);
        self.until_event(TIMEOUT * 2, |world| world.told.contains_key(&id));
        let (_, outcome) = self.take_outcome(id)?;
        self.count_reply(&outcome).then_some(range)
    }

    /// How many keys were evicted so far.
    pub(crate) fn evicted_keys(&self) -> u64 {
        self.pressure.counts.get("memory_keys_evicted").copied().unwrap_or(0)
    }
}
