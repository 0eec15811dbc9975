//! What the mirror knows of one range of the source, and the edits that follow from the range's updates.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use keyval_engine::keyspace::updates::{Cursor, Patch, Request, Response, Update};
use keyval_messages::chain::Value;
use keyval_types::{RangeId, Stamp};

use super::checkpoint::{self, Field, SavedRange, is_own_key, staging_key};
use super::edit::{Basis, Commands, Dialect, Edit, Expect};
use super::kept::Kept;
use super::types::{self, Header, Translator};
use keyval_engine::values::Kind;

/// An idle range is asked this often, because its head keeps a backlog only for a minute after a request.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// The most keys that one request asks for by name.
const MAX_WANTED: usize = 256;

/// A longer string is written in pieces of this size, because a mesh limits the size of a transaction.
const MAX_STRING_BYTES: usize = 16 << 20;

/// A collection that is being built in its staging key.
struct StagedCopy {
    key: Bytes,
    until: Bytes,
    translator: Box<dyn Translator>,
}

pub struct Range {
    pub id: RangeId,
    pub database: u64,
    pub saved: SavedRange,
    /// Whether `saved` differs from the target's checkpoint.
    is_changed: bool,
    /// The keys that must be copied whole, each with the Unix time up to which the target has its writes. Until then their patches are
    /// ignored. Only these may have a staging key.
    wanted: BTreeMap<Bytes, u64>,
    copy: Option<StagedCopy>,
    pub kept: Kept,
    /// The Unix time up to which the target has the writes to all other keys.
    as_of_ms: u64,
    asked: Option<Instant>,
    pub has_intents: bool,
    pub dialect: Dialect,
}

impl Range {
    pub fn new(id: RangeId, database: u64, saved: SavedRange, as_of_ms: u64) -> Self {
        let (wanted, kept) = (BTreeMap::new(), Kept::default());
        Self {
            id,
            database,
            saved,
            is_changed: false,
            wanted,
            copy: None,
            kept,
            as_of_ms,
            asked: None,
            has_intents: false,
            dialect: Dialect::default(),
        }
    }

    fn has_all_keys(&self) -> bool {
        self.saved.position.as_ref().is_some_and(|position| position.cursor == Cursor::End)
    }

    pub fn is_copied(&self) -> bool {
        self.has_all_keys() && !self.saved.needs_sweep
    }

    pub fn needs_page(&self) -> bool {
        !self.has_all_keys() || !self.wanted.is_empty()
    }

    /// Whether the range must be asked for changes. `head` is its last write, if that is known.
    pub fn is_due(&self, head: Option<Stamp>) -> bool {
        let is_quiet = self.asked.is_some_and(|asked| asked.elapsed() < KEEP_ALIVE);
        match &self.saved.position {
            Some(position) => head != Some(position.applied) || !is_quiet || self.has_intents,
            // A sweep can take the range only once it has a position.
            None => self.saved.needs_sweep,
        }
    }

    /// Whether the mirror has read all keys as of this write.
    pub fn is_at(&self, last: Stamp) -> bool {
        self.is_copied() && !self.needs_page() && self.saved.position.as_ref().is_some_and(|it| it.applied == last)
    }

    /// The Unix time up to which the target has all writes of the range.
    pub fn as_of_ms(&self) -> u64 {
        self.wanted.values().copied().fold(self.as_of_ms, u64::min)
    }

    /// Records that the range had no write beyond the mirror's position at this time.
    pub fn confirm(&mut self, time_ms: u64) {
        if self.is_copied() {
            self.as_of_ms = time_ms;
        }
    }

    pub fn wanted(&self) -> impl Iterator<Item = (RangeId, Bytes)> {
        self.wanted.keys().map(|key| (self.id, key.clone()))
    }

    /// Has a key copied again from its start. The target has its writes up to `as_of_ms` at best.
    pub fn want(&mut self, key: &Bytes, as_of_ms: u64) {
        self.copy.take_if(|copy| copy.key == *key);
        self.kept.take(key);
        self.wanted.entry(key.clone()).or_insert(as_of_ms);
    }

    pub fn is_wanted(&self, key: &Bytes) -> bool {
        self.wanted.contains_key(key)
    }

    pub fn finish_sweep(&mut self) {
        (self.saved.needs_sweep, self.is_changed) = (false, true);
    }

    /// The range's field of the checkpoint, if it has changed since the last call.
    pub fn take_field(&mut self) -> Option<Field> {
        std::mem::take(&mut self.is_changed).then(|| checkpoint::range_field(self.id, &self.saved))
    }

    pub fn request(&self, takes_page: bool) -> Request {
        let copy = self.copy.as_ref().map(|copy| (copy.key.clone(), copy.until.clone()));
        let others = self.wanted.keys().filter(|key| copy.as_ref().is_none_or(|(copied, _)| copied != *key));
        let wanted = others.take(if takes_page { MAX_WANTED } else { 0 }).cloned().collect();
        Request { position: self.saved.position.clone(), copy, wanted, takes_page }
    }

    /// Adds the edits for a response, which was requested at `time_ms`. A key that may be in another range is left to the caller.
    pub fn apply(&mut self, response: Response, time_ms: u64, edits: &mut Vec<Edit>) {
        if response.starts_over {
            self.saved.needs_sweep |= self.saved.position.is_some();
            (self.as_of_ms, self.kept) = (self.as_of_ms(), Kept::default());
            let wanted: Vec<Bytes> = self.wanted.keys().cloned().collect();
            wanted.iter().for_each(|key| self.settle(key, edits));
        }
        for (key, update) in response.updates.iter().filter(|(key, _)| !is_own_key(key)) {
            self.update(key, if self.is_skipped(update) { &Update::Absent } else { update }, edits);
        }
        self.is_changed |= response.starts_over || self.saved.position.as_ref() != Some(&response.position);
        self.saved.position = Some(response.position);
        (self.asked, self.has_intents) = (Some(Instant::now()), response.has_intents);
        self.confirm(time_ms);
    }

    fn is_skipped(&self, update: &Update) -> bool {
        let kind = || match update {
            Update::Patch(patch) => Some(Header::new(&patch.header).kind()),
            Update::Packed(value) => Some(Header::new(value).kind()),
            Update::String(_) => Some(Kind::String),
            Update::Absent | Update::Elsewhere | Update::Expiry(_) | Update::Deferred => None,
        };
        !self.dialect.skipped.is_empty() && kind().is_some_and(|kind| self.dialect.skipped.contains(&kind))
    }

    fn update(&mut self, key: &Bytes, update: &Update, edits: &mut Vec<Edit>) {
        let (mut commands, kept) = (Commands::on(key.clone()), self.kept.take(key));
        match update {
            Update::Patch(patch) => return self.patch(key, patch, kept.filter(|_| !patch.is_new), edits),
            Update::Deferred => return self.want(key, self.as_of_ms),
            Update::Expiry(_) if self.wanted.contains_key(key) => return,
            Update::Expiry(expires_ms) => {
                commands.push("EXISTS", &[]).expect = Expect::Integer(1);
                commands.set_expiry(*expires_ms);
                return edits.push(self.edit(key, Basis::Key, commands));
            }
            Update::Elsewhere => {}
            Update::Absent => edits.push(self.deletion(key)),
            Update::String(value) if value.data.len() > MAX_STRING_BYTES => edits.push(self.long_string(key, value)),
            Update::String(Value { data, expires_ms }) => {
                match expires_ms {
                    Some(time) => commands.push_text("SET", &[data], &format!("PXAT {time}")),
                    None => commands.push("SET", &[data]),
                };
                edits.push(self.edit(key, Basis::Nothing, commands));
            }
            Update::Packed(value) => {
                commands.may_restore = !self.dialect.is_redis_6;
                types::restore_packed(value, &mut commands);
                edits.push(self.edit(key, Basis::Nothing, commands));
            }
        }
        self.settle(key, edits);
    }

    fn patch(&mut self, key: &Bytes, patch: &Patch, kept: Option<Box<dyn Translator>>, edits: &mut Vec<Edit>) {
        let header = Header::new(&patch.header);
        let continued = self.copy.take_if(|copy| copy.key == *key).filter(|_| !patch.is_new);
        let is_staged = continued.is_some() || patch.until.is_some();
        let known = continued.map(|copy| copy.translator).or(kept);
        let mut translator = known.unwrap_or_else(|| types::translator(header.kind()));
        let mut commands = Commands::on(if is_staged { staging_key(self.id, key) } else { key.clone() });
        let basis = match (patch.is_new, is_staged) {
            (_, true) => Basis::Staging,
            (true, false) => Basis::Nothing,
            (false, false) if translator.can_patch() && !self.wanted.contains_key(key) => Basis::Key,
            (false, false) => return self.want(key, self.as_of_ms),
        };
        if patch.is_new {
            commands.push("UNLINK", &[]);
        } else if basis == Basis::Key {
            // The target's key may have expired just before the source extended its life.
            commands.push("EXISTS", &[]).expect = Expect::Integer(1);
        }
        translator.translate(patch, &header, &mut commands);
        if let Some(until) = &patch.until {
            self.want(key, self.as_of_ms);
            self.copy = Some(StagedCopy { key: key.clone(), until: until.clone(), translator });
            return edits.push(self.edit(key, basis, commands));
        }
        if is_staged {
            commands.rename_to(key);
        }
        if basis == Basis::Key || patch.header.expires_ms.is_some() {
            commands.set_expiry(patch.header.expires_ms);
        }
        edits.push(self.edit(key, basis, commands));
        self.settle(key, edits);
        self.kept.offer(key, translator);
    }

    fn long_string(&self, key: &Bytes, value: &Value) -> Edit {
        let mut commands = Commands::on(staging_key(self.id, key));
        commands.push("UNLINK", &[]);
        for piece in value.data.chunks(MAX_STRING_BYTES) {
            commands.push("APPEND", &[piece]);
        }
        commands.rename_to(key);
        commands.set_expiry(value.expires_ms);
        self.edit(key, Basis::Staging, commands)
    }

    /// Ends the wait for a key, and deletes what an unfinished copy may have left of it.
    fn settle(&mut self, key: &Bytes, edits: &mut Vec<Edit>) {
        if self.wanted.remove(key).is_some() {
            self.copy.take_if(|copy| copy.key == *key);
            let mut commands = Commands::on(staging_key(self.id, key));
            commands.push("UNLINK", &[]);
            edits.push(self.edit(key, Basis::Nothing, commands));
        }
    }

    pub fn deletion(&self, key: &Bytes) -> Edit {
        let mut commands = Commands::on(key.clone());
        commands.push("UNLINK", &[]);
        self.edit(key, Basis::Nothing, commands)
    }

    fn edit(&self, key: &Bytes, basis: Basis, mut commands: Commands) -> Edit {
        if self.dialect.is_redis_6 {
            commands.list.iter_mut().for_each(super::edit::Command::drop_stream_counters);
        }
        Edit { range: self.id, database: self.database, key: key.clone(), basis, commands: commands.list }
    }
}
