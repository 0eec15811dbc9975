//! What a request needs from the locks of a range, how old it is, and what can be in its way.

use std::cmp::Reverse;

use bytes::Bytes;
use keyval_engine::commands::{Args, Call, arg_list};
use keyval_messages::cross_range::{AttemptId, LockSet};
use keyval_messages::request::BlockingStep;
use keyval_types::NodeId;

use super::TransactionCounters;
use crate::chain::context::Context;
use crate::chain::execution::queue::PendingRequest;
use crate::chain::execution::request::RequestKind;

/// The locks, intents and reservations that a request can wait for. If they block a request, they also block every younger one with
/// the same kind of [`Access`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    /// Those that name this key.
    Key(Bytes),
    /// Those that cover the whole range.
    WholeRange,
    /// All of them, for a request that needs the whole range.
    Any,
}

/// Why a request has to wait.
#[derive(Clone, Debug)]
pub(super) struct Blocked {
    pub rank: Rank,
    pub claim: Claim,
    /// One of the things in the request's way. The others are looked at once this one is gone.
    pub obstacle: Obstacle,
}

/// The age of a request. The lower rank is older.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::chain::execution) struct Rank {
    priority: u64,
    node: NodeId,
    worker: u64,
    /// Reversed, so that a restarted transaction can take over the locks of its own earlier attempts.
    attempt: Reverse<u64>,
}

/// The keys that a request needs.
#[derive(Clone, Debug)]
pub(in crate::chain::execution) struct Claim {
    pub keys: LockSet,
    pub access: Access,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::chain::execution) enum Access {
    Read,
    Write,
    /// This transaction attempt wants to lock the keys.
    Lock(AttemptId),
}

impl Rank {
    pub fn of_attempt(id: AttemptId, priority: u64) -> Self {
        Self { priority, node: id.node, worker: id.worker, attempt: Reverse(id.serial) }
    }

    /// The rank of a command outside cross-range transactions: younger than every transaction seen so far, and older than those
    /// that start after their coordinator has learnt this store's clock.
    pub(super) fn of_command(counters: &mut TransactionCounters) -> Self {
        counters.serial += 1;
        Self { priority: counters.clock, node: NodeId(u64::MAX), worker: counters.serial, attempt: Reverse(0) }
    }
}

impl Claim {
    /// What a command needs before it runs. A script or an `EXEC` claims its changes afterwards, so until then it only reads. As
    /// a write it would wait for every older attempt, and the two kinds would take turns in the range one by one.
    pub(super) fn of_call(call: Call<'_>, writes: bool) -> Self {
        let is_compound = call.command.work.is_compound;
        let names_keys = call.command.is_keyed() && !is_compound && !call.command.reads_unnamed_keys();
        let keys = if names_keys { key_set(call.keys()) } else { LockSet::All };
        Self { keys, access: if writes && !is_compound { Access::Write } else { Access::Read } }
    }

    /// The keys that a request other than a plain data command needs. None if it does not depend on any key's value.
    pub(super) fn of_request(PendingRequest { request, kind, .. }: &PendingRequest, ctx: &Context) -> Option<Self> {
        match kind {
            RequestKind::Blocking(_, BlockingStep::Attempt(_) | BlockingStep::Join | BlockingStep::JoinFor(_)) => {
                let command = arg_list(&request.words);
                Call::new(Args(&command)).map(|call| Self::of_call(call, request.write))
            }
            RequestKind::Watch => {
                Some(Self { keys: key_set(request.words[1..].iter().map(|key| &key[..])), access: Access::Read })
            }
            // A backup takes `MESH STAMPS` of a paused mesh as its snapshot point. That must not split a transaction, so the
            // request waits for all prepared ones (guard T13).
            RequestKind::Stamps if ctx.shared.mesh.paused().is_some() => {
                Some(Self { keys: LockSet::All, access: Access::Read })
            }
            _ => None,
        }
    }

    /// Everything that could be in the way of this claim.
    pub(super) fn obstacles(&self) -> impl Iterator<Item = Obstacle> {
        let (wide, keys) = match &self.keys {
            LockSet::Keys(keys) => ((!keys.is_empty()).then_some(Obstacle::WholeRange), Some(keys)),
            LockSet::All => (Some(Obstacle::Any), None),
        };
        wide.into_iter().chain(keys.into_iter().flatten().cloned().map(Obstacle::Key))
    }
}

impl Access {
    pub(super) fn attempt(self) -> Option<AttemptId> {
        if let Self::Lock(id) = self { Some(id) } else { None }
    }
}

pub(super) fn key_set<'k>(keys: impl Iterator<Item = &'k [u8]>) -> LockSet {
    LockSet::Keys(keys.map(Bytes::copy_from_slice).collect())
}
