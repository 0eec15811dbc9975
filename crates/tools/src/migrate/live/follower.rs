//! The state of one attempt to follow the source, and the loop that drives it.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use keyval_os::clock::wall_ms;

use super::POLL;
use super::deadlines::Deadlines;
use super::marks::{Key, Marks};
use super::shard::Shard;
use super::slots::Slots;
use crate::backup::writing::Writer;
use crate::migrate::libraries::Libraries;
use crate::migrate::source::Source;
use crate::migrate::target::Target;
use crate::migrate::{Error, Migration, Result};
use crate::transfer::progress::ProgressDisplay;

/// How often the source's primaries are looked up.
const TOPOLOGY_INTERVAL: Duration = Duration::from_secs(2);

/// The bounds of the pause between two passes that copy stale keys again. A key that is written many times during it is copied
/// once.
const MIN_RECOPY_PAUSE: Duration = Duration::from_millis(100);
const MAX_RECOPY_PAUSE: Duration = Duration::from_secs(2);

pub struct Follower<'a> {
    pub source: &'a mut Source,
    pub target: &'a mut Target,
    pub progress: &'a ProgressDisplay,
    pub writer: Writer<'a>,
    pub shards: &'a mut [Shard],
    pub slots: Slots,
    /// Whether the mesh keeps its database 0 in a single range, instead of sharding it by slot.
    pub is_zero_pinned: bool,
    pub marks: Marks,
    pub deadlines: Deadlines,
    /// The keys of commands with an unknown outcome. A node that was frozen can apply one late, so the cut-over copies them again.
    pub suspects: BTreeSet<Key>,
    pub libraries: &'a mut Libraries,
    pub are_libraries_stale: bool,
    /// The number of replicated commands that changed the migration's keys, other than by expiry.
    pub writes: u64,
    /// Since when every attempt to copy the stale keys from the source has failed.
    pub recopy_failing_since: Option<Instant>,
    next_recopy: Instant,
    next_topology_check: Instant,
}

impl<'a> Follower<'a> {
    pub fn new(migration: &'a mut Migration, shards: &'a mut [Shard], slots: Slots, writer: Writer<'a>) -> Self {
        let Migration { source, target, libraries, progress } = migration;
        Self {
            source,
            target,
            progress,
            writer,
            shards,
            slots,
            is_zero_pinned: false,
            marks: Marks::default(),
            deadlines: Deadlines::default(),
            suspects: BTreeSet::new(),
            libraries,
            are_libraries_stale: true,
            writes: 0,
            recopy_failing_since: None,
            next_recopy: Instant::now(),
            next_topology_check: Instant::now(),
        }
    }

    /// Replays one batch of each shard. When they are due, also copies stale keys again and checks the source's topology.
    pub fn step(&mut self) -> Result<()> {
        let mut is_idle = true;
        for shard in 0..self.shards.len() {
            is_idle &= !self.replay(shard)?;
        }
        let start = Instant::now();
        if start >= self.next_recopy {
            self.recopy()?;
            // `DUMP` blocks the source, so the longer the copying took, the longer the pause before the next.
            self.next_recopy = Instant::now() + (2 * start.elapsed()).clamp(MIN_RECOPY_PAUSE, MAX_RECOPY_PAUSE);
        }
        if start >= self.next_topology_check {
            self.check_topology()?;
            self.next_topology_check = Instant::now() + TOPOLOGY_INTERVAL;
        }
        self.progress.update(|status| (status.commands, status.stale_since) = (self.writes, self.marks.stale_since()));
        if is_idle {
            self.deadlines.prune(wall_ms());
            thread::sleep(POLL); // polling interval
        }
        Ok(())
    }

    /// Waits until no command with an unknown outcome can still be applied.
    pub fn settle(&mut self) {
        settle(&mut self.writer, self.target.park);
    }

    /// Looks up the source's primaries, asking first the servers that the replication connections are attached to.
    pub fn rediscover(&mut self) -> Result<()> {
        for state in self.shards.iter().map(|shard| shard.feed.state()) {
            if state.disconnected_since.is_none() {
                self.source.prefer(&state.address);
            }
        }
        self.source.discover()
    }

    /// Fails if the source cluster has gained a shard. A server that does not reply is skipped: its replication thread handles
    /// that.
    fn check_topology(&mut self) -> Result<()> {
        if !self.source.is_cluster || self.rediscover().is_err() {
            return Ok(());
        }
        for primary in self.source.primaries() {
            let Ok(info) = self.source.info(&primary, "replication") else { continue };
            let is_followed = |shard: &Shard| {
                let state = shard.feed.state();
                state.disconnected_since.is_some() || info.continues(&state.received.replication_id)
            };
            if info.position().is_some() && !self.shards.iter().any(is_followed) {
                return Err(Error::Restart(format!("the source cluster has the new primary {primary}")));
            }
        }
        Ok(())
    }
}

pub fn settle(writer: &mut Writer<'_>, park: Duration) {
    thread::sleep(writer.heads().doubts.time_left(park)); // deliberate delay: see `Doubts`
}
