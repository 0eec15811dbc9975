//! The steps of a live migration's cut-over: the mesh must have applied everything up to the source's current replication offsets.

use keyval_messages::client::Reply;

use super::follower::Follower;
use crate::migrate::source::info::Position;
use crate::migrate::{Error, Result, verify};
use crate::transfer::cut_over::Following;
use crate::transfer::progress::ProgressDisplay;
use crate::transfer::watch::Doubt;

impl Following for Follower<'_> {
    type Error = Error;

    fn progress(&self) -> &ProgressDisplay {
        self.progress
    }

    fn client_writes(&self) -> u64 {
        self.writes
    }

    fn advance(&mut self) -> Result<()> {
        self.step()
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

    fn check_ready(&mut self) -> Result<()> {
        self.target.check_available()
    }

    fn count_missing(&mut self, _: Doubt) -> Result<u64> {
        verify::count_differences(self.source, self.target)
    }

    fn complete(&mut self) -> Result<()> {
        Ok(())
    }
}

impl Follower<'_> {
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
