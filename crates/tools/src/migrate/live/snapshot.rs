//! Loads the RDB snapshots of the source's shards, and notes the expiry times and slots of their keys.

use std::cell::RefCell;
use std::fs::File;
use std::io::BufReader;
use std::thread;

use keyval_engine::rdb::Value;
use keyval_rdb_file::{Key, Reader};

use super::POLL;
use super::follower::{Follower, settle};
use super::shard::Shard;
use crate::backup::rdb::load::{LoadError, LoadOptions, Loader, Observer};
use crate::backup::writing::Writer;
use crate::migrate::{Error, Result};
use crate::transfer::progress::Phase;

/// Waits for the snapshot of every shard.
pub fn receive(shards: &mut [Shard]) -> Result<Vec<File>> {
    let mut files = Vec::new();
    while files.len() < shards.len() {
        shards.iter().try_for_each(Shard::check)?;
        match shards[files.len()].take_snapshot() {
            Some(file) => files.push(file),
            None => thread::sleep(POLL), // polling interval
        }
    }
    Ok(files)
}

impl Follower<'_> {
    /// Deletes the mesh's keys that the migration covers, and loads the snapshots in their place.
    pub fn load(&mut self, snapshots: Vec<File>) -> Result<()> {
        self.progress.enter(Phase::Loading);
        self.target.clear_all()?;
        self.target.skipped.clear();
        self.is_zero_pinned = self.target.is_zero_pinned()?;
        snapshots.into_iter().enumerate().try_for_each(|(shard, file)| self.load_shard(shard, file))
    }

    fn load_shard(&mut self, shard: usize, file: File) -> Result<()> {
        let (size, patterns) = (file.metadata()?.len(), self.target.selection.patterns.clone());
        let mut reader = Reader::new(BufReader::new(file)).map_err(|error| failure(error.into()))?;
        let mut connection = self.target.connection()?;
        let mut writer = Writer::new(&mut connection);
        // Before loading into a database, the migration claims it, which fails if it already has keys. That error is kept here,
        // and stops further keys from being loaded.
        let refusal = RefCell::new(None);
        let filter = |key: &[u8]| patterns.matches(key) && refusal.borrow().is_none();
        let databases = self.target.selection.databases.clone();
        let skip_unsupported = self.target.skipped.is_allowed;
        let options = LoadOptions { databases, filter: Some(&filter), skip_unsupported };
        let mut observer = Loading { follower: self, shard, refusal: &refusal, last_key: None, offset: 0, keys: 0 };
        let (counts, result) = Loader::new(options, &mut observer).load(&mut reader, &mut writer);
        observer.progress(size, counts.keys);
        result.map_err(failure)?;
        settle(&mut writer, self.target.park);
        refusal.take().map_or(Ok(()), Err)
    }
}

fn failure(error: LoadError) -> Error {
    match error {
        LoadError::Unsupported(key) => {
            Error::Input(format!("{key}, which keyval does not support; see --check, --match and --skip-unsupported"))
        }
        LoadError::Write(failure) => failure.into(),
        LoadError::Database(error) => error.into(),
        LoadError::Read(_) | LoadError::InlineCommands => {
            Error::Source(format!("its snapshot cannot be read: {error}"))
        }
    }
}

struct Loading<'a, 'b> {
    follower: &'a mut Follower<'b>,
    shard: usize,
    refusal: &'a RefCell<Option<Error>>,
    last_key: Option<super::marks::Key>,
    /// The file offset and the number of keys that have been added to the progress so far.
    offset: u64,
    keys: u64,
}

impl Observer for Loading<'_, '_> {
    fn progress(&mut self, offset: u64, keys: u64) {
        self.follower.progress.update(|status| {
            status.loaded_bytes += offset - self.offset;
            status.keys += keys - self.keys;
        });
        (self.offset, self.keys) = (offset, keys);
    }

    fn notice(&mut self, message: &str) {
        self.follower.progress.notice(message);
    }

    fn aux(&mut self, _: &[u8], _: &[u8]) {}

    fn key(&mut self, &Key { database, ref name, expires_ms }: &Key, part: Option<&Value>) {
        let Follower { target, slots, marks, deadlines, .. } = self.follower;
        if !target.selection.patterns.matches(name) || self.refusal.borrow().is_some() {
            return;
        }
        self.refusal.replace(target.claim(database).err());
        let key = (database, name.clone());
        if !slots.observe(self.shard, name) {
            marks.mark(&key);
        }
        match part {
            Some(part) => deadlines.record(&key, expires_ms, part, self.last_key.as_ref() != Some(&key)),
            None => target.skipped.insert(key.clone()),
        }
        self.last_key = Some(key);
    }
}
