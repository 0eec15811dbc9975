//! Writes keys into a mesh as fast as it takes them.
//!
//! Keys are queued and written together: each round trip carries the next batch of commands of every key. A string is one SET and
//! a `DUMP` payload one RESTORE, which can be sent again when their outcome is unknown. Any other collection is built under a
//! temporary key (`staging`).

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_client::command;
use keyval_engine::values::rebuild::Command;
use keyval_os::clock::wall_ms;
use keyval_types::{Database, Slot};

use super::Failure;
use super::connection::Connection;
use super::heads::{Heads, Outcome};
use super::staging::{Collection, Staging, WriteStep};
use super::value::Key;
use super::written::WrittenKeys;
use crate::transfer::indexes::IndexDefinition;
use crate::transfer::losses::Losses;
use crate::transfer::watch::TargetWatch;
use keyval_messages::client::Reply;

/// The queue is flushed when it reaches any of these.
const MAX_QUEUED_KEYS: usize = 16_000;
const MAX_QUEUED_ELEMENTS: usize = 20_000;
const MAX_QUEUED_BYTES: usize = 4 << 20;

/// The size of the keys that are written together.
#[derive(Default)]
pub struct QueueSize {
    keys: usize,
    elements: usize,
    bytes: usize,
}

impl QueueSize {
    /// Counts one more key. Returns whether the queue is full.
    pub fn add(&mut self, elements: usize, bytes: usize) -> bool {
        self.keys += 1;
        self.elements += elements;
        self.bytes += bytes;
        self.keys >= MAX_QUEUED_KEYS || self.elements >= MAX_QUEUED_ELEMENTS || self.bytes >= MAX_QUEUED_BYTES
    }
}

/// A key that [`Writer::put_absent`] has found in the mesh.
pub struct Existing {
    /// Its position among the keys.
    pub index: usize,
    /// An attempt with an unknown outcome may have written it.
    pub may_be_own: bool,
}

pub struct Writer<'a> {
    heads: Heads<'a>,
    queue: Vec<Queued>,
    queue_size: QueueSize,
    /// Keys that were written.
    pub written: u64,
    /// The written keys, counted by type name.
    pub written_by_type: BTreeMap<&'static str, u64>,
    /// Keys that were skipped because they, or all their fields, had expired.
    pub expired: u64,
    /// None for a migration, which can ask its source for the names.
    names: Option<WrittenKeys>,
}

impl<'a> Writer<'a> {
    pub fn new(connection: &'a mut Connection) -> Self {
        Self {
            heads: Heads::new(connection),
            queue: Vec::new(),
            queue_size: QueueSize::default(),
            written: 0,
            written_by_type: BTreeMap::new(),
            expired: 0,
            names: None,
        }
    }

    /// A writer that remembers the names of its keys, for [`Self::losses`].
    pub fn recording(connection: &'a mut Connection) -> Self {
        Self { names: Some(WrittenKeys::default()), ..Self::new(connection) }
    }

    /// What the mesh has lost since `watch` began. The writer must be recording, and flushed.
    pub fn losses(mut self, watch: &TargetWatch) -> Losses {
        let mut names = self.names.take().expect("the writer is recording");
        watch.losses(|_| names.count_missing(&mut self.heads))
    }

    /// Like [`Self::losses`], but leaves out evictions that have certainly hit only a cache beside the
    /// written keys. The second result is their number.
    pub fn own_losses(mut self, watch: &TargetWatch) -> (Losses, u64) {
        let mut names = self.names.take().expect("the writer is recording");
        let losses = watch.losses(|_| names.count_missing(&mut self.heads));
        let has_only_evictions = losses.evicted > 0 && losses.missing == 0 && losses.unchecked.is_none();
        if has_only_evictions && names.have_escaped_eviction(&mut self.heads).unwrap_or(false) {
            return (Losses::default(), losses.evicted);
        }
        (losses, 0)
    }

    /// Replaces a key, at the latest in the next [`Self::flush`].
    ///
    /// # Errors
    /// When the mesh refuses a write, or is unavailable for long.
    pub fn put(&mut self, key: Key) -> Result<(), Failure> {
        let (elements, bytes) = (key.value.len(), key.bytes());
        self.enqueue(Queued::Key(key), elements, bytes)
    }

    /// Like [`Self::put`], for a `DUMP` payload that is small enough for one RESTORE. The caller must leave out expired keys and
    /// fields.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn put_payload(&mut self, payload: Payload) -> Result<(), Failure> {
        let (elements, bytes) = (payload.elements, payload.name.len() + payload.dump.len());
        self.enqueue(Queued::Payload(payload), elements, bytes)
    }

    /// Writes the queued keys, then a collection that is not held in memory.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn put_large(&mut self, key: &dyn Collection) -> Result<(), Failure> {
        self.flush()?;
        self.complete(vec![Pending::new(key, Write::Staged(Box::new(Staging::new(key))))]).map(drop)
    }

    /// Writes the queued keys, then those of `keys` that the mesh lacks. Their names must differ.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn put_absent(&mut self, keys: &[&Key]) -> Result<Vec<Existing>, Failure> {
        self.flush()?;
        self.complete(keys.iter().map(|key| Pending::new(*key, Write::unless_exists(key))).collect())
    }

    fn enqueue(&mut self, queued: Queued, elements: usize, bytes: usize) -> Result<(), Failure> {
        self.queue.push(queued);
        if self.queue_size.add(elements, bytes) { self.flush() } else { Ok(()) }
    }

    /// Sets the database of the following keys.
    ///
    /// # Errors
    /// As [`Self::put`], for the keys that are queued.
    pub fn select(&mut self, database: Database) -> Result<(), Failure> {
        if database != self.heads.database() {
            self.flush()?;
            self.heads.select(database);
        }
        Ok(())
    }

    /// Writes the queued keys, then loads a function library.
    ///
    /// # Errors
    /// As [`Self::put`], or when the library is invalid.
    pub fn put_library(&mut self, source: Bytes) -> Result<(), Failure> {
        self.flush()?;
        super::libraries::load(self.heads.connection(), &[source])
    }

    /// Writes the queued keys, then creates a search index.
    ///
    /// # Errors
    /// As [`Self::put`], or when the definition is invalid.
    pub fn put_index(&mut self, index: IndexDefinition) -> Result<(), Failure> {
        self.flush()?;
        super::indexes::load(self.heads.connection(), &[index])
    }

    /// The connections to the heads, for commands other than the replacement of a key.
    pub fn heads(&mut self) -> &mut Heads<'a> {
        &mut self.heads
    }

    /// Whether no key is waiting to be sent.
    pub fn is_flushed(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns when all queued keys are in the mesh.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn flush(&mut self) -> Result<(), Failure> {
        let queue = last_of_each_key(std::mem::take(&mut self.queue));
        self.queue_size = QueueSize::default();
        let (now, count) = (wall_ms(), queue.len());
        let keys: Vec<Queued> = queue.into_iter().filter_map(|key| key.without_expired(now)).collect();
        self.expired += (count - keys.len()) as u64;
        self.complete(keys.iter().map(Queued::start).collect()).map(drop)
    }

    fn complete(&mut self, writes: Vec<Pending<'_>>) -> Result<Vec<Existing>, Failure> {
        let mut writes: Vec<_> = writes.into_iter().enumerate().collect();
        let mut existing = Vec::new();
        // After one key fails, the writes of the others continue, so that none leaves its temporary key behind.
        let mut failure = None;
        while !writes.is_empty() {
            if let Err(unavailable) = self.send_round(&mut writes, &mut existing, &mut failure) {
                return Err(failure.unwrap_or(unavailable));
            }
        }
        failure.map_or(Ok(existing), Err)
    }

    /// Sends the next batch of each write, and removes the writes that have ended.
    fn send_round(
        &mut self,
        writes: &mut Vec<(usize, Pending<'_>)>,
        existing: &mut Vec<Existing>,
        failure: &mut Option<Failure>,
    ) -> Result<(), Failure> {
        let commands = writes
            .iter()
            .flat_map(|(_, Pending { slot, write, .. })| write.batch().iter().map(|command| (*slot, &command[..])));
        let mut outcomes = self.heads.exchange(&commands.collect::<Vec<_>>()).into_iter();
        let mut delay = None;
        writes.retain_mut(|(index, Pending { name, type_name, ends_ms, write, may_be_written, .. })| {
            let own: Vec<Outcome> = outcomes.by_ref().take(write.batch().len()).collect();
            *may_be_written |= matches!((&*write, &own[0]), (Write::Single(_), Outcome::Uncertain(_)));
            let step = write.advance(own);
            let reset_timeout = matches!(step, WriteStep::Continue | WriteStep::Wait(_));
            match step {
                WriteStep::Continue => {}
                WriteStep::Wait(cause) => delay = Some(cause),
                WriteStep::Written => {
                    self.written += 1;
                    *self.written_by_type.entry(type_name).or_default() += 1;
                    if let Some(names) = &mut self.names {
                        names.add(self.heads.database(), name, *ends_ms);
                    }
                }
                WriteStep::Exists => existing.push(Existing { index: *index, may_be_own: *may_be_written }),
                WriteStep::Expired => self.expired += 1,
                WriteStep::Failed(cause) => *failure = failure.take().or(Some(cause)),
            }
            reset_timeout
        });
        delay.map_or(Ok(()), |cause| self.heads.wait(cause))
    }
}

/// A key with its value in the format of `DUMP`.
#[derive(Clone)]
pub struct Payload {
    pub name: Bytes,
    pub type_name: &'static str,
    pub elements: usize,
    pub expires_ms: Option<u64>,
    /// See [`super::value::ends_ms`].
    pub ends_ms: u64,
    pub dump: Vec<u8>,
}

enum Queued {
    Key(Key),
    Payload(Payload),
}

impl Queued {
    fn name(&self) -> &Bytes {
        match self {
            Self::Key(Key { name, .. }) | Self::Payload(Payload { name, .. }) => name,
        }
    }

    fn without_expired(self, wall_ms: u64) -> Option<Self> {
        match self {
            Self::Key(key) => key.without_expired(wall_ms).map(Self::Key),
            Self::Payload(_) => Some(self),
        }
    }

    fn start(&self) -> Pending<'_> {
        match self {
            Self::Key(key) => Pending::new(key, Write::new(key)),
            Self::Payload(payload) => Pending {
                name: &payload.name,
                slot: Slot::of_key(&payload.name),
                type_name: payload.type_name,
                ends_ms: payload.ends_ms,
                write: Write::restore(payload),
                may_be_written: false,
            },
        }
    }
}

/// The write of one key that is still in progress, with the slot that its commands go to.
struct Pending<'a> {
    name: &'a [u8],
    slot: Slot,
    type_name: &'static str,
    ends_ms: u64,
    write: Write<'a>,
    /// Whether a single command has had an unknown outcome.
    may_be_written: bool,
}

impl<'a> Pending<'a> {
    fn new(key: &'a dyn Collection, write: Write<'a>) -> Self {
        let name = key.name();
        Self {
            name,
            slot: Slot::of_key(name),
            type_name: key.kind().name(),
            ends_ms: key.ends_ms(),
            write,
            may_be_written: false,
        }
    }
}

/// The write of one key.
pub enum Write<'a> {
    /// A single SET or RESTORE, which is safe to send again.
    Single(Command),
    Staged(Box<Staging<'a>>),
}

impl<'a> Write<'a> {
    pub fn new(key: &'a Key) -> Self {
        let Some(string) = key.value.as_string() else { return Self::Staged(Box::new(Staging::new(key))) };
        Self::set(key, string, None)
    }

    fn unless_exists(key: &'a Key) -> Self {
        let Some(string) = key.value.as_string() else { return Self::Staged(Box::new(Staging::unless_exists(key))) };
        Self::set(key, string, Some(b"NX"))
    }

    fn set(key: &Key, string: &[u8], condition: Option<&[u8]>) -> Self {
        let time = key.expires_ms.map(|time| time.to_string());
        let mut arguments = vec![&b"SET"[..], &key.name[..], string];
        arguments.extend(time.iter().flat_map(|time| [&b"PXAT"[..], time.as_bytes()]).chain(condition));
        Self::Single(command(&arguments))
    }

    fn restore(Payload { name, expires_ms, dump, .. }: &Payload) -> Self {
        let time = expires_ms.unwrap_or(0).to_string();
        Self::Single(command(&[b"RESTORE", &name[..], time.as_bytes(), dump, b"REPLACE", b"ABSTTL"]))
    }

    pub fn batch(&self) -> &[Command] {
        match self {
            Self::Single(command) => std::slice::from_ref(command),
            Self::Staged(staging) => staging.batch(),
        }
    }

    pub fn advance(&mut self, mut outcomes: Vec<Outcome>) -> WriteStep {
        match self {
            Self::Single(_) => match outcomes.pop().expect("a command has an outcome") {
                Outcome::Done(Reply::Null) => WriteStep::Exists,
                Outcome::Done(_) => WriteStep::Written,
                Outcome::NotApplied(cause) | Outcome::Uncertain(cause) => WriteStep::Wait(cause),
                Outcome::Refused(cause) => WriteStep::Failed(cause.into()),
            },
            Self::Staged(staging) => staging.advance(outcomes),
        }
    }
}

/// Keeps only the last queued write of each key, because concurrent writes can finish in any order. Sorts them by slot, because a
/// range replicates and acknowledges consecutive writes together.
fn last_of_each_key(mut queue: Vec<Queued>) -> Vec<Queued> {
    queue.reverse();
    queue.sort_by_cached_key(|key| (Slot::of_key(key.name()), key.name().clone()));
    queue.dedup_by(|one, other| one.name() == other.name());
    queue
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_write_of_each_key_is_sent_in_the_order_of_the_slots() {
        let queued = |(name, elements): (&'static str, usize)| {
            Queued::Payload(Payload {
                name: name.into(),
                type_name: "set",
                elements,
                expires_ms: None,
                ends_ms: u64::MAX,
                dump: Vec::new(),
            })
        };
        let queue = last_of_each_key([("a", 1), ("foo", 2), ("a", 3)].into_iter().map(queued).collect());
        assert!(matches!(
            queue[..],
            [Queued::Payload(Payload { elements: 2, .. }), Queued::Payload(Payload { elements: 3, .. })]
        ));
    }
}
