//! The state of a replica as plain data, for checkers, `explain` and tests.

use keyval_messages::ownership::ReplicaState;
use keyval_types::{Epoch, Generation, Instant, RangeId, Sequence, Stamp};

use super::Replication;
use crate::context::Environment;

/// A snapshot of a replica's state, for checkers, `explain` and tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSnapshot {
    /// The newest epoch of the range that this replica has learnt from the dictionary.
    pub epoch: Epoch,
    /// The generation of the copy, which rises whenever the range restarts after losing all replicas.
    pub generation: Generation,
    /// This incarnation's state in the chain. None for a former member that keeps its copy.
    pub state: Option<ReplicaState>,
    /// Whether the replica is the head: first in the chain, and serving.
    pub heads: bool,
    /// The last write applied.
    pub applied: Stamp,
    /// Every write up to here is on all serving replicas.
    pub clean: Sequence,
    /// The number of keys.
    pub len: usize,
    /// Digest of all keys and values.
    pub digest: u64,
    /// Whether the copy is complete, rather than partly transferred.
    pub whole: bool,
    /// Whether the replica may reply as the head at this instant.
    pub answers: bool,
    /// The replica sends no replies before this instant, when an earlier head's leases have expired.
    pub quiet_until: Instant,
    /// Whether the head has stopped accepting writes in this epoch, for a handover.
    pub parked: bool,
    /// Whether the head has also stopped replying, so that the next head may start at once.
    pub released: bool,
    /// Whether the replica waits for a joining replica's acknowledgement before it acknowledges a write (guard G15).
    pub gate: bool,
    /// The number of commands that wait to run.
    pub held: usize,
    /// The number of replies that wait for replication or for leases.
    pub waiting: usize,
}

/// The replication progress of a replica: the cheap part of [`ReplicaSnapshot`], for checkers that poll often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The newest epoch of the range that this replica has learnt from the dictionary.
    pub epoch: Epoch,
    /// The generation of the copy, which rises whenever the range restarts after losing all replicas.
    pub generation: Generation,
    /// The last write applied.
    pub applied: Stamp,
    /// Every write up to here is on all serving replicas.
    pub clean: Sequence,
    /// The bytes of recent writes in the backlog.
    pub backlog: usize,
}

impl Replication {
    /// The progress of the log that has this range. The base of a log is no write, so it counts as the range's seal.
    pub fn progress(&self, range: RangeId) -> Progress {
        let base = self.log.base();
        let seal = self.membership.seal_of(range).filter(|_| self.chain().begun < base.epoch);
        Progress {
            epoch: self.epoch(),
            generation: self.chain().generation,
            applied: seal.filter(|_| self.applied() == base).unwrap_or(self.applied()),
            clean: seal.filter(|_| self.clean() == base.sequence).map_or(self.clean(), |seal| seal.sequence),
            backlog: self.log.backlog().bytes_after(self.log.backlog().base().sequence),
        }
    }

    /// The state of the log. The fields that describe keys and clients are zero.
    pub fn inspect(&self, now: Instant, env: &Environment) -> ReplicaSnapshot {
        ReplicaSnapshot {
            epoch: self.epoch(),
            generation: self.chain().generation,
            state: self.membership.role().map(|(_, state)| state),
            heads: self.is_head(),
            applied: self.applied(),
            clean: self.clean(),
            len: 0,
            digest: 0,
            whole: self.copy.is_whole(),
            answers: self.may_reply_at(now, env),
            quiet_until: self.authority.quiet_until(),
            parked: self.authority.is_parked(),
            released: self.authority.is_released(),
            gate: self.downstream.is_gate_closed(),
            held: 0,
            waiting: 0,
        }
    }

    /// What distinguishes two states in the exhaustive model. Every field is named, so that the author of a new one must decide whether it
    /// does. `ahead` turns an instant into its distance from now.
    #[cfg(feature = "test-util")]
    pub fn model_state<T: std::fmt::Debug>(&self, env: &Environment, ahead: impl Fn(Instant) -> T) -> String {
        // The model has no archive and no numbered writes.
        let Self {
            membership,
            log,
            authority,
            copy,
            downstream,
            upstream,
            replies: _,
            followers,
            archive: _,
            durability: _,
        } = self;
        format!(
            "{}{}{}{copy:?}{downstream:?}{upstream:?}{followers:?}",
            membership.model_state(),
            log.model_state(),
            authority.model_state(membership, env, ahead),
        )
    }
}
