//! The live migration: loads a snapshot of each shard of the source, then follows their replication streams.
//!
//! A `link` thread for each shard receives into a `feed` on disk, so the source never waits for the mesh. One thread applies all
//! feeds. A command is sent to the mesh at most once. Whenever that is not enough, its keys are marked and copied again
//! (`marks`), which is the one remedy for unknown outcomes, keys in several slots, commands that keyval lacks, keys that expire
//! early (`deadlines`) and slots that move (`slots`). docs/internals/decisions has the reasons.

mod cut_over;
mod data_loss;
mod deadlines;
mod feed;
mod field_expiry;
mod follower;
mod link;
mod marks;
mod overflow;
mod recopy;
mod replay;
mod shard;
mod slots;
mod snapshot;
mod spool;
mod translate;

use std::thread;
use std::time::{Duration, Instant};

use self::follower::Follower;
use self::shard::Shard;
use super::{Error, Migration, Result};
use crate::backup::writing::Writer;
use crate::transfer::cut_over::{announce, follow};
use crate::transfer::progress::{Inflow, Phase};
use crate::transfer::triggers::Triggers;

/// The pause when there is nothing to do.
const POLL: Duration = Duration::from_millis(5);

/// The migration gives up after this many attempts in a row that were shorter than [`STABLE`].
const MAX_ATTEMPTS: u32 = 5;
/// How long an attempt must follow the source to count as stable.
const STABLE: Duration = Duration::from_secs(60);

struct Attempts<'a> {
    triggers: &'a Triggers,
    cut_over_timeout: Duration,
    /// The source's replication ids that the mesh's data came from. `None` until an attempt has written to the mesh.
    copied: Option<Vec<String>>,
    following_since: Option<Instant>,
}

/// Returns once the cut-over is complete.
pub(super) fn run(migration: &mut Migration, triggers: &Triggers, cut_over_timeout: Duration) -> Result<()> {
    let mut attempts = Attempts { triggers, cut_over_timeout, copied: None, following_since: None };
    let mut failures = 0;
    loop {
        let why = match attempts.attempt(migration) {
            Err(Error::Restart(why)) => why,
            Err(Error::NoReplication(why)) if attempts.copied.is_some() => return Err(Error::Source(why)),
            result => return result,
        };
        let was_stable = attempts.following_since.take().is_some_and(|since| since.elapsed() > STABLE);
        failures = if was_stable { 1 } else { failures + 1 };
        if failures == MAX_ATTEMPTS {
            return Err(Error::Restart(format!("{why}; giving up after {MAX_ATTEMPTS} attempts")));
        }
        migration.progress.notice(format_args!("{why}; starting the copy again"));
        thread::sleep(Duration::from_secs(failures.into())); // deliberate delay: before a retry
        migration.source.discover()?;
    }
}

impl Attempts<'_> {
    fn attempt(&mut self, migration: &mut Migration) -> Result<()> {
        let mut shards: Vec<Shard> =
            migration.source.primaries().into_iter().map(|at| Shard::attach(&migration.source.access, at)).collect();
        let result = self.copy(migration, &mut shards);
        shards.iter().for_each(|shard| migration.source.prefer(&shard.feed.state().address));
        result
    }

    fn copy(&mut self, migration: &mut Migration, shards: &mut [Shard]) -> Result<()> {
        let slots = slots::Slots::new(&migration.source);
        migration.progress.update(|status| {
            (status.keys, status.loaded_bytes, status.stale_since) = (0, 0, None);
            status.feeds = shards.iter().map(|shard| Box::new(shard.feed.clone()) as Box<dyn Inflow>).collect();
        });
        migration.progress.enter(Phase::Receiving);
        let snapshots = snapshot::receive(shards)?;
        if let Some(copied) = &self.copied {
            data_loss::check(migration, shards, copied)?;
        }
        let is_first = self.copied.replace(data_loss::replication_ids(shards)).is_none();
        let databases = migration.source.databases()?;
        migration.target.claim_all(&databases, false)?;
        let mut connection = migration.target.connection()?;
        let mut follower = Follower::new(migration, shards, slots, Writer::new(&mut connection));
        follower.load(snapshots)?;
        if is_first {
            announce(follower.progress, self.triggers);
        }
        self.following_since = Some(Instant::now());
        let result = follow(&mut follower, self.triggers, self.cut_over_timeout);
        if let Err(Error::Restart(_)) = result {
            follower.settle();
            // Record the ids again, because a failover of the source changes a shard's replication id.
            self.copied = Some(data_loss::replication_ids(follower.shards));
        }
        result
    }
}
