//! What the replication connection to one source shard has received, shared with the threads that apply it and report progress.

use std::collections::VecDeque;
use std::fs::File;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::spool::Spool;
use crate::migrate::Error;
use crate::migrate::source::info::Position;
use crate::transfer::progress::{Inflow, Lag};

#[derive(Clone, Default)]
pub struct Feed(Arc<Mutex<FeedState>>);

#[derive(Default)]
pub struct FeedState {
    /// The address of the source primary that is being replicated.
    pub address: String,
    /// The end of the received replication stream. Its replication id changes with a failover.
    pub received: Position,
    /// The offset up to which each command has been applied to the mesh, or has had its keys marked for copying again.
    applied: u64,
    /// The RDB snapshot and its replication offset, once it has arrived completely.
    pub snapshot: Option<(File, u64)>,
    pub snapshot_bytes: u64,
    pub stream: Spool,
    /// Offsets beyond `applied`, in ascending order, each with the time at which the source was seen to have reached it.
    samples: VecDeque<(u64, Instant)>,
    pub disconnected_since: Option<Instant>,
    /// The error with which the replication thread has ended.
    pub failure: Option<Error>,
    /// Tells the replication thread to end.
    pub is_closed: bool,
}

impl Feed {
    pub fn state(&self) -> MutexGuard<'_, FeedState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inflow for Feed {
    fn lag(&self) -> Lag {
        let state = self.state();
        Lag {
            snapshot_bytes: state.snapshot_bytes,
            bytes: state.lag_bytes(),
            since: state.behind_since(),
            is_disconnected: state.disconnected_since.is_some(),
        }
    }
}

impl FeedState {
    pub fn record_source_offset(&mut self, offset: u64) {
        if offset > self.samples.back().map_or(self.applied, |(last, _)| *last) {
            self.samples.push_back((offset, Instant::now()));
        }
    }

    pub fn record_applied(&mut self, offset: u64) {
        self.applied = offset;
        self.samples.drain(..self.samples.partition_point(|(sample, _)| *sample <= offset));
    }

    /// Drops the lag samples beyond the received offset. After a failover, the new primary may never send those writes.
    pub fn forget_unreceived(&mut self) {
        self.samples.retain(|(offset, _)| *offset <= self.received.offset);
    }

    pub fn lag_bytes(&self) -> u64 {
        self.samples.back().map_or(0, |(offset, _)| *offset).max(self.received.offset).saturating_sub(self.applied)
    }

    /// Since when the source has had, or may have had, a write that is not applied.
    pub fn behind_since(&self) -> Option<Instant> {
        self.samples.front().map(|(_, time)| *time).or(self.disconnected_since)
    }
}
