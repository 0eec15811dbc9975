//! Writes keys into a mesh as fast as it takes them.
//!
//! Keys are queued and written together, in rounds of one batch for each key. A string is one SET, which can be sent again when its
//! outcome is unknown. A collection goes through `staging`.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Failure;
use super::door::Door;
use super::heads::{Heads, Outcome};
use super::rebuild::Command;
use super::staging::{Staging, Step};
use super::value::{Key, Value};
use crate::io::clock::wall_ms;
use crate::types::{Database, Slot};
use keyval_client::command;

/// The queue is flushed when it reaches any of these.
const MAX_QUEUED_KEYS: usize = 2_000;
const MAX_QUEUED_ELEMENTS: usize = 20_000;
const MAX_QUEUED_BYTES: usize = 4 << 20;

pub struct Writer<'a> {
    heads: Heads<'a>,
    queue: Vec<Key>,
    queued_elements: usize,
    queued_bytes: usize,
    /// Keys that were written.
    pub written: u64,
    /// Keys that were skipped because they, or all their fields, had expired.
    pub expired: u64,
}

impl<'a> Writer<'a> {
    pub fn new(door: &'a mut Door) -> Self {
        Self { heads: Heads::new(door), queue: Vec::new(), queued_elements: 0, queued_bytes: 0, written: 0, expired: 0 }
    }

    /// Replaces a key, at the latest in the next [`Self::flush`].
    ///
    /// # Errors
    /// When the mesh refuses a write, or is unavailable for long.
    pub fn put(&mut self, key: Key) -> Result<(), Failure> {
        self.queued_elements += key.value.len();
        self.queued_bytes += key.bytes();
        self.queue.push(key);
        let is_full = self.queue.len() >= MAX_QUEUED_KEYS
            || self.queued_elements >= MAX_QUEUED_ELEMENTS
            || self.queued_bytes >= MAX_QUEUED_BYTES;
        if is_full { self.flush() } else { Ok(()) }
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
        super::libraries::load(self.heads.door(), &[source])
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
        (self.queued_elements, self.queued_bytes) = (0, 0);
        let (now, count) = (wall_ms(), queue.len());
        let keys: Vec<Key> = queue.into_iter().filter_map(|key| key.without_expired(now)).collect();
        self.expired += (count - keys.len()) as u64;

        let mut writes: Vec<_> = keys.iter().map(|key| (Slot::of_key(&key.name), Write::new(key))).collect();
        // The other writes go on after a failure, so that none leaves its temporary key behind.
        let mut failure = None;
        while !writes.is_empty() {
            if let Err(unavailable) = self.send_round(&mut writes, &mut failure) {
                return Err(failure.unwrap_or(unavailable));
            }
        }
        failure.map_or(Ok(()), Err)
    }

    /// Sends the next batch of each write, and removes the writes that have ended.
    fn send_round(
        &mut self,
        writes: &mut Vec<(Slot, Write<'_>)>,
        failure: &mut Option<Failure>,
    ) -> Result<(), Failure> {
        let commands =
            writes.iter().flat_map(|(slot, write)| write.batch().iter().map(|command| (*slot, &command[..])));
        let mut outcomes = self.heads.exchange(&commands.collect::<Vec<_>>()).into_iter();
        let mut delay = None;
        writes.retain_mut(|(_, write)| {
            let step = write.advance(outcomes.by_ref().take(write.batch().len()).collect());
            let goes_on = matches!(step, Step::Continue | Step::Wait(_));
            match step {
                Step::Continue => {}
                Step::Wait(cause) => delay = Some(cause),
                Step::Written => self.written += 1,
                Step::Expired => self.expired += 1,
                Step::Failed(cause) => *failure = failure.take().or(Some(cause)),
            }
            goes_on
        });
        delay.map_or(Ok(()), |cause| self.heads.wait(cause))
    }
}

/// The write of one key.
pub enum Write<'a> {
    String(Command),
    Collection(Box<Staging<'a>>),
}

impl<'a> Write<'a> {
    pub fn new(key: &'a Key) -> Self {
        let Value::String(string) = &key.value else { return Self::Collection(Box::new(Staging::new(key))) };
        Self::String(match key.expires_ms {
            Some(time) => command(&[b"SET", &key.name[..], string, b"PXAT", time.to_string().as_bytes()]),
            None => command(&[b"SET", &key.name[..], string]),
        })
    }

    pub fn batch(&self) -> &[Command] {
        match self {
            Self::String(set) => std::slice::from_ref(set),
            Self::Collection(staging) => staging.batch(),
        }
    }

    pub fn advance(&mut self, mut outcomes: Vec<Outcome>) -> Step {
        match self {
            Self::String(_) => match outcomes.pop().expect("SET has an outcome") {
                Outcome::Done(_) => Step::Written,
                Outcome::NotApplied(cause) | Outcome::Uncertain(cause) => Step::Wait(cause),
                Outcome::Refused(cause) => Step::Failed(cause.into()),
            },
            Self::Collection(staging) => staging.advance(outcomes),
        }
    }
}

/// Writes can end in any order, so only the last one for each key is sent.
fn last_of_each_key(queue: Vec<Key>) -> Vec<Key> {
    let mut seen = BTreeSet::new();
    let mut last: Vec<Key> = queue.into_iter().rev().filter(|key| seen.insert(key.name.clone())).collect();
    last.reverse();
    last
}
