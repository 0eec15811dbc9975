//! Copies keys from the source again when their commands could not be replayed, so that they may be stale in the mesh.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::follower::Follower;
use crate::migrate::store::Store;
use crate::migrate::{Error, Result};

/// The most keys in one transaction on the source.
const MAX_KEYS: usize = 500;

/// How long reading keys from the source may keep failing. If the source is down, its replication thread gives up sooner.
const RETRY_LIMIT: Duration = Duration::from_secs(150);

impl Follower<'_> {
    /// Copies the stale keys from the source. This is put off while the source is unavailable, or while a command with an unknown
    /// outcome could still overwrite a copy.
    pub fn recopy(&mut self) -> Result<()> {
        if !self.writer.heads().doubts.time_left(self.target.park).is_zero() {
            return Ok(());
        }
        match self.recopy_all() {
            Err(Error::Unavailable(_))
                if self.recopy_failing_since.get_or_insert_with(Instant::now).elapsed() < RETRY_LIMIT =>
            {
                // Ignore the error: if no server replies, the next attempt to copy reports it.
                let _ = self.rediscover();
                Ok(())
            }
            result => {
                self.recopy_failing_since = None;
                result
            }
        }
    }

    fn recopy_all(&mut self) -> Result<()> {
        for (database, keys) in self.marks.stale() {
            keys.chunks(MAX_KEYS).try_for_each(|keys| self.recopy_keys(database, keys))?;
        }
        if self.are_libraries_stale {
            self.libraries.copy(self.source, self.target)?;
            self.are_libraries_stale = false;
        }
        match self.marks.stale_since() {
            Some(_) => Err(Error::Unavailable("some keys are on a server that is not followed".into())),
            None => Ok(()),
        }
    }

    fn recopy_keys(&mut self, database: u64, keys: &[Bytes]) -> Result<()> {
        let (mut store, mut copies) = (Store::new(self.target, &mut self.writer, database)?, Vec::new());
        let read = self.source.dump_with_position(database, keys, &mut |dump, position| {
            // Skip the key, leaving it stale, unless it came from a primary that we replicate: other offsets cannot be compared
            // with ours.
            let Some(position) = position else { return Ok(()) };
            let shard = self.shards.iter().position(|shard| shard.replication_id == position.replication_id);
            let Some(shard) = shard else { return Ok(()) };
            let (key, expires_ms) = ((database, dump.name.clone()), dump.expires_ms);
            store.put(dump, |value| self.deadlines.record(&key, expires_ms, value, true))?;
            copies.push((key, shard, position.offset));
            Ok(())
        });
        store.flush()?;
        // If a write was retried, wait until its first attempt can no longer land on top of later commands.
        self.settle();
        self.progress.update(|status| status.recopied += copies.len() as u64);
        for (key, shard, offset) in copies {
            self.slots.observe(shard, &key.1);
            self.marks.record_copy(key, shard, offset);
        }
        read
    }
}
