//! Simulated clients that generate load and record histories for the `checker` module.
//!
//! A client sends one command or a short pipeline to any node, waits for the replies until its timeout, pauses, and sometimes
//! switches nodes. It writes unique values to registers (keys that get only `GET` and `SET`) and reads them, increments counters, runs
//! other string commands on `objects`, and works on every data type (`collections`). It also expires, extends, deletes and
//! recreates keys whose history is not recorded, which only the comparison of replicas checks.

pub(crate) mod backup;
pub(crate) mod backup_log;
mod collections;
pub(crate) mod commands;
pub mod lists;
pub(crate) mod mirrors;
mod objects;
pub(crate) mod pipelines;
pub(crate) mod relocations;
pub mod teller;
mod values;

use std::time::Duration;

use bytes::Bytes;
use rand::Rng;
use rand_chacha::ChaCha8Rng;

pub use objects::KeyRotation;

use super::checker::{Call, CallOutcome, CollectionCall, Increment, Kind, ObjectCommand, Operation};
use super::clock::Time;
use super::network::{Host, between};
use super::world::RequestOutcome;
use keyval_engine::commands::KeyMap;
use keyval_messages::client::Reply;
use keyval_types::{Database, Generation, RangeId};

/// The mix of commands that a simulated client sends, and their timing.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The number of registers: keys that get only `GET` and `SET`.
    pub keys: u32,
    /// Confines all keys to this many slots, so that a range holds many keys. With 0, keys have no hash tag.
    pub crowd: u32,
    /// The percentage of operations that write.
    pub writes: u32,
    /// The percentage of operations that are split evenly between `INCR` on counters and commands on keys whose history is not checked.
    pub others: u32,
    /// Of the operations left after `collections` and `others`, the percentage that are varied string commands. The rest are
    /// `GET` and `SET`.
    pub objects: u32,
    /// The percentage of all operations that work on collections. The shares in `others` and `objects` apply to the rest.
    pub collections: u32,
    /// The percentage of written values that are padded to between 200 and 2,000 bytes.
    pub long: u32,
    /// The percentage of requests that pipeline several commands.
    pub batches: u32,
    /// The percentage of requests that go directly to the cluster port of the key's presumed head.
    pub straight: u32,
    /// The percentage of writes with an unknown outcome that are followed by a new write of the same key through a random node.
    pub again: u32,
    /// The minimum and maximum pause between two requests.
    pub think: (Duration, Duration),
    /// How long the client waits for a reply.
    pub patience: Duration,
}

impl Workload {
    /// A workload of `GET` and `SET` only, without pipelining.
    pub const PLAIN: Self = Self {
        keys: 24,
        crowd: 0,
        writes: 50,
        others: 0,
        objects: 0,
        collections: 0,
        long: 0,
        batches: 0,
        straight: 0,
        again: 0,
        think: (Duration::from_millis(20), Duration::from_millis(300)),
        patience: Duration::from_secs(4),
    };
}

impl Workload {
    /// Builds a key name from `rest`. If `crowd` confines the keys to a few slots, `number` chooses the hash tag that is prepended.
    fn key_name(&self, number: u32, rest: &str) -> Bytes {
        Bytes::from(match self.crowd {
            0 => rest.to_string(),
            slots => format!("{{{}}}{rest}", number % slots),
        })
    }
}

impl Default for Workload {
    fn default() -> Self {
        Self::PLAIN
    }
}

/// A simulated client, which sends random commands and records their outcomes for the checkers.
#[derive(Clone, Debug)]
pub struct Client {
    /// The mix of commands that the client sends, and their timing.
    pub habits: Workload,
    /// The host to which the client is connected.
    pub at: Host,
    /// The selected database.
    pub database: Database,
    /// Whether the client sends another request after the current one.
    pub works: bool,
    /// When the client sends its next request.
    pub due: Time,
    /// A unique number, which is part of every value that the client writes.
    id: u64,
    /// The number of unique values that the client has generated.
    count: u64,
    /// The commands of the current request, in order. None once a command's outcome is known.
    pending: Vec<Option<PendingOperation>>,
    /// What to write next after an unknown outcome, or to delete after an out-of-memory error.
    retry: Option<RetryTarget>,
    /// How many more requests the client sends without a pause.
    burst: u32,
    /// The number of operations that succeeded.
    pub answered: u64,
    /// The number of operations that failed or got no reply.
    pub unanswered: u64,
    /// The number of operations that were refused for lack of memory.
    pub crowded: u64,
}

#[derive(Clone, Debug)]
struct PendingOperation {
    kind: OperationKind,
    range: RangeId,
    start: (Time, Generation),
}

#[derive(Clone, Debug)]
enum OperationKind {
    /// Writes the value to the register (`GET`/`SET` key) with this number, or reads the register if there is no value.
    Register(u32, Option<u64>),
    /// Increments a counter.
    Counter(u32),
    /// A string command on an object: a key whose history is searched for a linearization.
    Object((u32, u32), ObjectCommand),
    /// A command on a pair of collection keys.
    Collection(collections::Request),
    /// A command on a key whose history is not recorded. Only the comparison of replicas checks it.
    Other,
}

#[derive(Clone, Copy, Debug)]
enum RetryTarget {
    Register(u32),
    Object(u32),
    /// Any key that is no longer in use, to be deleted to free memory.
    RetiredKey,
}

/// A client's finished operation, to be passed to the linearizability checker for its kind of key.
#[derive(Clone, Debug)]
pub enum HistoryEntry {
    /// A `GET` or `SET` on a key that gets no other commands.
    Operation(Operation),
    /// An increment of a counter.
    Counted(Increment),
    /// A string command on a key that also gets `INCR`, `APPEND` and conditional writes.
    Called(Call),
    /// A command on a pair of collection keys.
    CollectionCall(CollectionCall),
}

impl HistoryEntry {
    /// The generation in which the operation has ended.
    pub(crate) fn last_generation(&mut self) -> &mut Generation {
        match self {
            Self::Operation(operation) => &mut operation.end.1,
            Self::Counted(increment) => &mut increment.end.1,
            Self::Called(call) => &mut call.end.1,
            Self::CollectionCall(call) => &mut call.end.1,
        }
    }
}

impl Client {
    /// Creates a client that is connected to `at`. Its number, `name`, makes its values unique.
    pub fn new(name: u64, at: Host, habits: Workload) -> Self {
        Self {
            habits,
            at,
            database: Database::ZERO,
            works: true,
            due: Time(0),
            id: name,
            count: 0,
            pending: Vec::new(),
            retry: None,
            burst: 0,
            answered: 0,
            unanswered: 0,
            crowded: 0,
        }
    }

    /// Whether the client is waiting for a reply.
    pub fn is_busy(&self) -> bool {
        self.pending.iter().any(Option::is_some)
    }

    /// Chooses the commands of the next request, and marks them as pending.
    pub fn next_commands(
        &mut self,
        now: Time,
        ranges: usize,
        generation: impl Fn(RangeId) -> Generation,
        eras: &mut KeyRotation,
        random: &mut ChaCha8Rng,
    ) -> Vec<Vec<Bytes>> {
        let count = if chance(self.habits.batches, random) { random.gen_range(2..=5) } else { 1 };
        self.pending.clear();
        (0..count)
            .map(|_| {
                let (kind, arguments) = self.choose(eras, random);
                let key = match &kind {
                    OperationKind::Collection(request) => &request.key[..],
                    _ => &arguments[1][..],
                };
                let range = KeyMap::of_database(self.database, ranges, false).range_of(key);
                self.pending.push(Some(PendingOperation { kind, range, start: (now, generation(range)) }));
                arguments
            })
            .collect()
    }

    fn choose(&mut self, eras: &mut KeyRotation, random: &mut ChaCha8Rng) -> (OperationKind, Vec<Bytes>) {
        match self.retry.take().filter(|_| self.habits.writes > 0) {
            Some(RetryTarget::Register(key)) => return self.register(key, true, random),
            Some(RetryTarget::Object(object)) => return self.object(object, true, eras, random),
            Some(RetryTarget::RetiredKey) => {
                if let Some(request) = eras.collections.delete_oldest(&self.habits) {
                    return Self::collection(request);
                }
                if let Some(key) = eras.pop_retired() {
                    return self.object_at(key, ObjectCommand::Delete);
                }
            }
            None => {}
        }
        let key = random.gen_range(0..self.habits.keys);
        let draw = random.gen_range(0..100);
        if chance(self.habits.collections, random) {
            self.count += 1;
            let (writes, unique) = (draw < self.habits.writes, self.id << 32 | self.count);
            return Self::collection(eras.collections.choose(&self.habits, writes, unique, random));
        }
        // `chance` draws nothing at 0%, so an unused option does not change a seeded run.
        if chance(self.habits.others, random) {
            return match draw < 50 {
                true => (OperationKind::Counter(key), vec![Bytes::from_static(b"INCR"), self.name_of("counter", key)]),
                false => (OperationKind::Other, unchecked_command(&self.name_of("other", key % 8), random)),
            };
        }
        let writes = draw < self.habits.writes;
        match chance(self.habits.objects, random) {
            true => self.object(key % objects::OBJECTS, writes, eras, random),
            false => self.register(key, writes, random),
        }
    }

    fn register(&mut self, key: u32, writes: bool, random: &mut ChaCha8Rng) -> (OperationKind, Vec<Bytes>) {
        let name = self.name_of("key", key);
        if !writes {
            return (OperationKind::Register(key, None), vec![Bytes::from_static(b"GET"), name]);
        }
        self.count += 1;
        let value = self.id << 32 | self.count;
        let text = values::text(value, chance(self.habits.long, random));
        (OperationKind::Register(key, Some(value)), vec![Bytes::from_static(b"SET"), name, text])
    }

    fn object(
        &mut self,
        object: u32,
        writes: bool,
        eras: &mut KeyRotation,
        random: &mut ChaCha8Rng,
    ) -> (OperationKind, Vec<Bytes>) {
        let key = eras.next_key(object);
        let asked = if writes {
            self.count += 1;
            // Leave gaps between values, so that `INCR` does not turn one into another.
            let value = (self.id << 24 | self.count) * 1_000;
            objects::random_write(object, (value, chance(self.habits.long, random)), eras, random)
        } else {
            ObjectCommand::Get
        };
        self.object_at(key, asked)
    }

    fn object_at(&self, key: (u32, u32), asked: ObjectCommand) -> (OperationKind, Vec<Bytes>) {
        let arguments = asked.arguments(&self.habits.key_name(key.0, &objects::name(key)));
        (OperationKind::Object(key, asked), arguments)
    }

    fn collection(request: collections::Request) -> (OperationKind, Vec<Bytes>) {
        let arguments = request.arguments();
        (OperationKind::Collection(request), arguments)
    }

    /// The name of the key with this number. It starts with `kind`, so that keys of different workloads do not collide.
    fn name_of(&self, kind: &str, key: u32) -> Bytes {
        self.habits.key_name(key, &format!("{kind}:{key}"))
    }

    /// The ranges of the pending commands.
    pub fn ranges(&self) -> impl Iterator<Item = RangeId> {
        self.pending.iter().flatten().map(|busy| busy.range)
    }

    /// The range of the command at this position in the pipeline, if it is still pending.
    pub fn pending_range(&self, index: usize) -> Option<RangeId> {
        self.pending.get(index)?.as_ref().map(|busy| busy.range)
    }

    /// Records the outcome of the command at this position in the pipeline. Returns the entry for the checkers, if it has one.
    pub fn record_outcome(
        &mut self,
        now: (Time, Generation),
        index: usize,
        outcome: &RequestOutcome,
        eras: &mut KeyRotation,
    ) -> Option<HistoryEntry> {
        let PendingOperation { kind, start, .. } = self.pending.get_mut(index)?.take()?;
        let end = now;
        let answered = matches!(outcome, RequestOutcome::Reply(reply) if !matches!(reply, Reply::Error(_)));
        self.answered += u64::from(answered);
        self.unanswered += u64::from(!answered);
        let came = outcome_of(outcome);
        let is_full = is_out_of_memory(outcome);
        self.crowded += u64::from(is_full);
        self.retry = match &kind {
            _ if is_full => Some(RetryTarget::RetiredKey),
            _ if came != CallOutcome::Unknown => self.retry,
            OperationKind::Register(key, Some(_)) => Some(RetryTarget::Register(*key)),
            OperationKind::Object((object, _), asked) if *asked != ObjectCommand::Get => {
                Some(RetryTarget::Object(*object))
            }
            _ => self.retry,
        };
        match kind {
            OperationKind::Register(key, value) => {
                let kind = kind_of(value, came)?;
                Some(HistoryEntry::Operation(Operation { key, kind, start, end }))
            }
            OperationKind::Counter(key) => {
                let CallOutcome::Answer(Reply::Integer(number)) = came else { return None };
                Some(HistoryEntry::Counted(Increment { key, number: number.unsigned_abs(), start, end }))
            }
            OperationKind::Object(key, asked) => {
                let call = Call { key, asked, came, start, end };
                eras.record(&call);
                Some(HistoryEntry::Called(call))
            }
            OperationKind::Collection(request) => {
                let call = request.finish(came, start, end)?;
                eras.collections.record(&call);
                Some(HistoryEntry::CollectionCall(call))
            }
            OperationKind::Other => None,
        }
    }

    /// Decides whether to follow up on the last write through a random node, after an unknown outcome or an out-of-memory error.
    pub fn should_retry(&mut self, random: &mut ChaCha8Rng) -> bool {
        self.retry = self.retry.filter(|_| chance(self.habits.again, random));
        self.retry.is_some()
    }

    /// Draws the pause before the next request.
    pub fn think(&self, random: &mut ChaCha8Rng) -> Duration {
        between(random, self.habits.think)
    }

    /// Makes the client send this many requests without a pause.
    pub(crate) fn start_burst(&mut self, requests: u32) {
        self.burst = requests;
    }

    /// The pause before the next request, which is zero during a burst.
    pub(crate) fn next_pause(&mut self, random: &mut ChaCha8Rng) -> Duration {
        if self.burst == 0 {
            return self.think(random);
        }
        self.burst -= 1;
        Duration::ZERO
    }
}

/// True with the given percentage. Draws no random number if that is 0.
pub(super) fn chance(percent: u32, random: &mut ChaCha8Rng) -> bool {
    percent > 0 && random.gen_range(0..100) < percent
}

pub(crate) fn outcome_of(outcome: &RequestOutcome) -> CallOutcome {
    match outcome {
        RequestOutcome::Reply(Reply::Error(error)) if is_refusal(error) => CallOutcome::Refused,
        RequestOutcome::Reply(Reply::Error(error)) if !is_command_error(error) => CallOutcome::Unknown,
        RequestOutcome::Reply(reply) => CallOutcome::Answer(reply.clone()),
        _ => CallOutcome::Unknown,
    }
}

/// Classifies a finished `SET` of `written`, or a `GET` if that is None, for the register checker. None for a read that failed.
fn kind_of(written: Option<u64>, came: CallOutcome) -> Option<Kind> {
    Some(match (written, came) {
        (Some(value), CallOutcome::Answer(Reply::Simple(_))) => Kind::Wrote(value),
        (Some(value), CallOutcome::Refused) => Kind::Refused(value),
        (Some(value), _) => Kind::MayWrite(value),
        (None, CallOutcome::Answer(Reply::Null)) => Kind::Read(None),
        (None, CallOutcome::Answer(Reply::Bulk(bytes))) => Kind::Read(Some(values::number(&bytes))),
        (None, _) => return None,
    })
}

/// Whether a command was refused because a node has reached its memory limit.
fn is_out_of_memory(outcome: &RequestOutcome) -> bool {
    matches!(outcome, RequestOutcome::Reply(Reply::Error(error)) if error.starts_with("OOM"))
}

/// Whether an error guarantees that the command was not applied. Any other error leaves the outcome unknown, unless the command itself
/// raised it, as with `WRONGTYPE`.
pub(crate) fn is_refusal(error: &str) -> bool {
    ["TRYAGAIN", "CLUSTERDOWN", "LOADING", "OOM"].iter().any(|word| error.starts_with(word))
        || error.contains("feature level")
}

/// Whether an error is the reply of a command that ran.
fn is_command_error(error: &str) -> bool {
    ["ERR", "WRONGTYPE", "NOGROUP", "BUSYGROUP", "Existing key"].iter().any(|code| error.starts_with(code))
}

/// A random command for a key whose history is not checked. There are few such keys, so that commands interact.
fn unchecked_command(name: &[u8], random: &mut ChaCha8Rng) -> Vec<Bytes> {
    let name = String::from_utf8_lossy(name).into_owned();
    let span = random.gen_range(1..4_000).to_string();
    let arguments = match random.gen_range(0..9) {
        // Replication in command mode ships a command only if it is shorter than the value that it changes, so use a long value.
        0 => vec!["SET", &name, "a value that is longer than the words of the commands that change it", "PX", &span],
        1 | 8 => vec!["APPEND", &name, "+"],
        2 => vec!["DEL", &name],
        3 => vec!["PEXPIRE", &name, &span],
        4 => vec!["SETNX", &name, &span],
        5 => vec!["GETDEL", &name],
        6 => vec!["PERSIST", &name],
        _ => vec!["GETEX", &name, "PX", &span],
    };
    arguments.into_iter().map(|word| Bytes::from(word.to_string())).collect()
}
