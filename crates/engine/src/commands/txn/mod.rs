//! A transaction on the keyspace of one range, or on those of a shard (`ranges`).
//!
//! - It reads its own writes.
//! - It records its writes in a [`ChangeLog`], which the caller commits or rolls back.
//! - An expired key is missing for it, and the deletion of that key becomes one of its changes, even in a read. Replicas never
//!   expire keys by their own clocks (docs/internals/protocol.md, G9). The same holds for the fields of a hash.

use bytes::Bytes;
use keyval_messages::chain::{DataRef, MAX_COPIED_BYTES, RecordKind};
use keyval_meter as meter;
use keyval_types::{Database, FeatureLevel, KeyspaceEvents, Now};

use super::scripting::Scripting;
use super::write_limit::check_write_size;
use super::{Audience, Call, ChangeLog, ReplyWriter};
use crate::keyspace::compression::copies;
use crate::keyspace::compression::release_copies;
use crate::keyspace::{CloneLimits, Entry, Hint, Keyspace};
use crate::values::stream::NodeLimits;

mod collections;
mod databases;
mod editor;
mod lookups;
mod messages;
mod nested;
mod ranges;
#[cfg(test)]
mod tests;

pub use editor::Editor;
pub(super) use nested::Remote;
pub use nested::{CallRules, KeyScope, Refusal};
use ranges::Ranges;

/// What decides how a transaction stores values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The feature level that the mesh has committed.
    pub level: FeatureLevel,
    /// A collection is packed while its elements take at most this many bytes.
    pub packed_bytes: usize,
    /// The database, if the transaction can use all its keys: it is pinned, or the transaction
    /// runs on a shard.
    pub pinned: Option<Database>,
    /// The keyspace notifications that are wanted.
    pub events: KeyspaceEvents,
    /// The steps in which `~` trims a stream.
    pub stream_nodes: NodeLimits,
    /// Whether large removals and Bloom filters may leave work to the sweep and to later commands.
    /// Tests turn it off to get the reference result.
    pub defers_writes: bool,
    /// Whether the mesh reports Redis 8 or later, whose behaviour then counts where Valkey's differs.
    pub follows_redis_8: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            level: FeatureLevel::HIGHEST,
            packed_bytes: MAX_COPIED_BYTES,
            pinned: None,
            events: KeyspaceEvents::NONE,
            stream_nodes: NodeLimits::default(),
            defers_writes: true,
            follows_redis_8: false,
        }
    }
}

/// What a command runs with, besides its keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct CallContext<'a> {
    /// The time. It does not advance while the transaction runs.
    pub now: Now,
    /// Those of the range.
    pub options: Options,
    /// Whether every read raises the key's access frequency, which only eviction needs.
    pub counts_reads: bool,
    /// Whether reads leave idle times and access frequencies alone, for `CLIENT NO-TOUCH`.
    pub is_no_touch: bool,
    /// What the commands of a script or an `EXEC` may do.
    pub rules: CallRules<'a>,
    /// The stored scripts and the limits. Without them, `EVAL` has the limits of a worker.
    pub scripting: Option<&'a Scripting>,
    /// Provides the counts that [`Txn::publish`] returns. They are zero otherwise.
    pub audience: Option<&'a dyn Audience>,
    /// A key that was prefetched, and where it was found. That saves the search for it.
    pub prefetched: Option<(&'a [u8], Hint)>,
    /// A caller that allows clones must commit [`ChangeLog::clones`].
    pub clone_limits: CloneLimits,
}

/// What a command handler reads and writes through.
#[derive(Debug)]
pub struct Txn<'a> {
    ranges: Ranges<'a>,
    log: &'a mut ChangeLog,
    now: Now,
    counts_reads: bool,
    is_no_touch: bool,
    options: Options,
    rules: CallRules<'a>,
    scripting: Option<&'a Scripting>,
    audience: Option<&'a dyn Audience>,
    remote: Option<&'a dyn Remote>,
    prefetched: Option<(&'a [u8], Hint)>,
    clone_limits: CloneLimits,
}

impl<'a> Txn<'a> {
    /// Like [`Txn::begin`], with the default options and rules.
    #[inline]
    pub fn new(keyspace: &'a mut Keyspace, log: &'a mut ChangeLog, now: Now) -> Self {
        Self::begin(keyspace, log, CallContext { now, ..CallContext::default() })
    }

    /// Begins a transaction on one keyspace, or continues the one whose changes are in `log`.
    #[inline(always)]
    pub fn begin(keyspace: &'a mut Keyspace, log: &'a mut ChangeLog, context: CallContext<'a>) -> Self {
        Self::on(Ranges::One(keyspace), log, context)
    }

    #[inline(always)]
    fn on(ranges: Ranges<'a>, log: &'a mut ChangeLog, context: CallContext<'a>) -> Self {
        let CallContext {
            now,
            options,
            counts_reads,
            is_no_touch,
            rules,
            scripting,
            audience,
            prefetched,
            clone_limits,
        } = context;
        log.outbox.configure(options);
        Self {
            ranges,
            log,
            now,
            counts_reads,
            is_no_touch,
            options,
            rules,
            scripting,
            audience,
            remote: None,
            prefetched,
            clone_limits,
        }
    }

    /// Runs a client's command under the memory meter. A command that fails has no effect, and its reply is the error.
    ///
    /// The callers differ in what they do with its changes: a head commits them, and a read discards them.
    #[inline(always)]
    pub fn execute(&mut self, call: Call<'_>, reply: &mut ReplyWriter<'_>) {
        let start = self.savepoint();
        let result = meter::run(
            #[inline(always)]
            || {
                call.args.exempt_from_meter();
                call.run(self, reply).and_then(|()| check_write_size(self.log, start, reply))
            },
        );
        if let Err(error) = result.unwrap_or_else(|error| Err(error.into())) {
            self.roll_back_to(start);
            reply.replace(error.into());
        }
    }

    /// Replaces the options.
    #[inline]
    pub fn configure(&mut self, options: Options) {
        self.options = options;
        self.log.outbox.configure(options);
    }

    pub(super) fn scripting(&self) -> Option<&'a Scripting> {
        self.scripting
    }

    /// The number of changes so far.
    pub(super) fn change_count(&self) -> usize {
        self.log.len()
    }

    /// See [`ChangeLog::offer_command`].
    pub(super) fn offer_command(&mut self, first: usize, args: super::Args<'_>) {
        self.log.offer_command(first, args.0);
    }

    /// See [`Options::follows_redis_8`].
    pub fn follows_redis_8(&self) -> bool {
        self.options.follows_redis_8
    }

    /// See [`Options::defers_writes`].
    #[inline]
    pub fn defers_writes(&self) -> bool {
        self.options.defers_writes
    }

    /// See [`Options::packed_bytes`].
    #[inline]
    pub fn packed_bytes(&self) -> usize {
        self.options.packed_bytes
    }

    /// See [`Options::stream_nodes`].
    pub fn stream_nodes(&self) -> NodeLimits {
        self.options.stream_nodes
    }

    /// See [`Options::pinned`].
    pub fn pinned_database(&self) -> Option<Database> {
        self.options.pinned
    }

    /// A pseudo-random number. The sequence is deterministic, so that the simulator can repeat a run.
    pub fn random(&mut self) -> u64 {
        self.ranges.current_mut().random(self.now.wall_ms)
    }

    /// The wall clock, in Unix milliseconds.
    #[inline]
    pub fn wall_ms(&self) -> u64 {
        self.now.wall_ms
    }

    /// The whole keyspace, including keys that have expired and are not deleted yet. On a shard, it
    /// is that of the key that was used last.
    pub fn keyspace(&mut self) -> &Keyspace {
        self.log.apply_early(&mut self.ranges);
        self.ranges.current_mut().tick(self.now.instant.seconds());
        self.ranges.current()
    }

    /// Reads a key of any type, and counts that as an access for eviction.
    #[inline(always)]
    pub fn get(&mut self, key: &[u8]) -> Option<Entry<'_>> {
        if self.is_no_touch {
            return self.get_untouched(key);
        }
        self.prepare_read(key);
        let hint = self.hint(key);
        let entry = self.ranges.current_mut().read(hint, key, self.now.instant.seconds(), self.counts_reads)?;
        unless_expired(entry, hint, self.now.wall_ms, self.log)
    }

    #[cold]
    fn get_untouched(&mut self, key: &[u8]) -> Option<Entry<'_>> {
        self.peek(key)
    }

    /// Reads a key without counting an access: for metadata, or ahead of a write, which counts by itself.
    #[inline(always)]
    pub fn peek(&mut self, key: &[u8]) -> Option<Entry<'_>> {
        self.prepare_read(key);
        let hint = self.hint(key);
        unless_expired(self.ranges.current().peek_at(hint, key)?, hint, self.now.wall_ms, self.log)
    }

    /// Enters the key's range, applies the writes so far, and deletes the key's expired fields.
    #[inline(always)]
    fn prepare_read(&mut self, key: &[u8]) {
        if copies::are_piling_up() {
            release_copies(self.ranges.current_mut());
        }
        self.enter(key);
        self.log.apply_early(&mut self.ranges);
        if self.has_passed(self.ranges.current().next_field_expiry()) {
            self.expire_fields(key);
        }
    }

    /// Counts an access to a key under every eviction policy, unless the client has asked for none.
    pub fn touch(&mut self, key: &[u8]) {
        if !self.is_no_touch {
            self.force_touch(key);
        }
    }

    /// Counts an access to a key even in `CLIENT NO-TOUCH` mode.
    pub fn force_touch(&mut self, key: &[u8]) {
        self.enter(key);
        let hint = self.hint(key);
        self.ranges.current_mut().read(hint, key, self.now.instant.seconds(), true);
    }

    /// Sets what eviction knows of a key on this node: its idle time, and its access frequency or else that of a new key.
    pub fn set_usage(&mut self, key: &[u8], idle_seconds: u64, frequency: Option<u8>) {
        self.enter(key);
        self.keyspace();
        self.ranges.current_mut().set_usage(key, idle_seconds, frequency);
    }

    /// Sets a key of any type to a plain string. An expiry in the past deletes it.
    #[inline]
    pub fn put(&mut self, key: &[u8], value: &[u8], expires_ms: Option<u64>) {
        self.put_data(key, DataRef::Among(value), expires_ms);
    }

    /// Like [`Txn::put`], without copying a large value.
    pub fn put_owned(&mut self, key: &[u8], value: &Bytes, expires_ms: Option<u64>) {
        self.put_data(key, DataRef::Alone(value), expires_ms);
    }

    #[inline(always)]
    fn put_data(&mut self, key: &[u8], value: DataRef<'_>, expires_ms: Option<u64>) {
        if self.has_passed(expires_ms) {
            self.delete(key);
        } else {
            self.enter(key);
            self.notify_if_new(key);
            self.log.put(RecordKind::String, self.hint(key), key, value, expires_ms);
        }
    }

    /// Deletes a key. Returns whether it existed.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        let exists = self.peek(key).is_some();
        if exists {
            self.log.delete(self.hint(key), key);
        }
        exists
    }

    /// Sets or removes the expiry of a key that exists. An expiry in the past deletes it.
    pub fn set_expiry(&mut self, key: &[u8], expires_ms: Option<u64>) {
        if self.has_passed(expires_ms) {
            self.delete(key);
        } else {
            self.enter(key);
            self.log.expire(self.hint(key), key, expires_ms);
        }
    }

    /// Deletes every key.
    pub fn clear(&mut self) {
        if !self.keyspace().is_empty() {
            self.log.clear(&mut self.ranges);
        }
    }

    #[inline]
    fn has_passed(&self, expires_ms: Option<u64>) -> bool {
        expires_ms.is_some_and(|expiry| expiry <= self.now.wall_ms)
    }

    #[inline(always)]
    fn hint(&self, key: &[u8]) -> Hint {
        match self.prefetched {
            // A nested command has its own copy of the key.
            Some((prefetched, hint)) if std::ptr::eq(prefetched, key) || prefetched == key => hint,
            _ => self.ranges.current().hint(key),
        }
    }
}

/// Stages the deletion of an entry that has expired, instead of returning it.
#[inline(always)]
fn unless_expired<'a>(entry: Entry<'a>, hint: Hint, wall_ms: u64, log: &mut ChangeLog) -> Option<Entry<'a>> {
    if !entry.is_expired(wall_ms) {
        log.tally.has_found_key = true;
        return Some(entry);
    }
    log.delete(hint, entry.key());
    log.expired += 1;
    log.outbox.notify(KeyspaceEvents::EXPIRED, "expired", entry.key());
    None
}
