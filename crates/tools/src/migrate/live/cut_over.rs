//! The end of a live migration.
//!
//! The cut-over succeeds when the mesh has applied everything up to the source's current replication offsets, and no client has
//! written a selected key for [`QUIET_TIME`]. The offsets cannot show that: they keep growing with pings, messages and expiry.

use std::time::{Duration, Instant};

use keyval_messages::client::Reply;

use super::follower::Follower;
use crate::migrate::source::info::Position;
use crate::migrate::{Error, Result};

const QUIET_TIME: Duration = Duration::from_secs(1);

impl Follower<'_> {
    /// Waits until the source's writes have stopped and the mesh has them all. `timeout` counts from when the mesh first catches
    /// up.
    pub fn cut_over(&mut self, timeout: Duration) -> Result<()> {
        let mut deadline = None;
        loop {
            let result = self.try_cut_over(&mut deadline, timeout);
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + timeout);
            match result {
                Err(Error::CutOver(_) | Error::Unavailable(_)) if Instant::now() < deadline => self.step()?,
                Err(error @ Error::Unavailable(_)) => return Err(Error::CutOver(error.to_string())),
                result => return result,
            }
        }
    }

    fn try_cut_over(&mut self, deadline: &mut Option<Instant>, timeout: Duration) -> Result<()> {
        self.catch_up()?;
        deadline.get_or_insert_with(|| Instant::now() + timeout);
        let (writes, start) = (self.writes, Instant::now());
        self.repair()?;
        while start.elapsed() < QUIET_TIME && self.writes == writes {
            self.step()?;
        }
        self.catch_up()?;
        if self.writes != writes {
            return Err(Error::CutOver("the source is still being written; stop all its writers".into()));
        }
        self.repair()?;
        self.target.check_available()
    }

    /// Copies every key that may be wrong in the mesh from the source again.
    fn repair(&mut self) -> Result<()> {
        self.settle();
        std::mem::take(&mut self.suspects).iter().for_each(|key| self.marks.mark(key));
        self.recopy()?;
        match self.marks.stale_since().is_some() || self.are_libraries_stale {
            true => Err(Error::CutOver("some keys cannot be read from the source".into())),
            false => Ok(()),
        }
    }

    /// Applies each shard's replication stream up to the offset that the source has now.
    fn catch_up(&mut self) -> Result<()> {
        for (shard, Position { replication_id, offset }) in self.positions()?.into_iter().enumerate() {
            while self.shards[shard].offset < offset && self.shards[shard].replication_id == replication_id {
                self.step()?;
            }
            if self.shards[shard].replication_id != replication_id {
                return Err(Error::CutOver("the source is failing over".into()));
            }
        }
        Ok(())
    }

    /// The current replication position of each shard. Fails unless the followed servers are primaries, and the only ones with
    /// keys.
    fn positions(&mut self) -> Result<Vec<Position>> {
        let addresses: Vec<String> = self.shards.iter().map(|shard| shard.feed.state().address.clone()).collect();
        let positions = addresses.iter().map(|address| self.position(address)).collect::<Result<Vec<_>>>()?;
        self.rediscover()?;
        for primary in self.source.primaries() {
            let id = self.position(&primary)?.replication_id;
            if positions.iter().all(|followed| followed.replication_id != id) {
                return Err(Error::CutOver(format!("the source's primary {primary} is not followed yet")));
            }
            if self.source.is_cluster && self.is_moving_slots(&primary)? {
                return Err(Error::CutOver(format!("the source's primary {primary} is moving slots")));
            }
        }
        Ok(positions)
    }

    fn position(&mut self, address: &str) -> Result<Position> {
        let position = self.source.info(address, "replication")?.position();
        position.ok_or_else(|| Error::CutOver(format!("{address} is no longer a primary")))
    }

    /// Whether a slot is migrating away from this primary, which `CLUSTER NODES` shows as `[slot->-node]`.
    fn is_moving_slots(&mut self, primary: &str) -> Result<bool> {
        let nodes = self.source.call(primary, 0, &["CLUSTER", "NODES"])?;
        Ok(matches!(nodes, Reply::Bulk(nodes) if String::from_utf8_lossy(&nodes).contains("->-")))
    }
}
