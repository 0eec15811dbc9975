//! Direct execution, the fast path: a session runs commands on its worker's store straight from its input buffer, between two of
//! the store's inputs.
//!
//! Any data command whose keys share a slot, a shard, a key group or a pinned database qualifies. It takes the same path as a request (`chain::execution`), but
//! nothing is copied or queued, and the reply is encoded in place. The caller must not overtake an earlier request of its client for the
//! same range, and must step the store afterwards if [`Store::is_unsettled`].
//!
//! `DBSIZE` and a short `SCAN` qualify too, where this store heads the whole database.

use std::sync::Arc;
use std::time::Duration;

use keyval_engine::commands::{Call, ReplyWriter};
use keyval_types::{Now, RangeId};

use crate::chain::{Context, Invocation, Operation, ReplyTo, ShardReplica, Status};
use crate::exactly_once::WriteId;
use crate::store::{KeyLocation, Store};
use keyval_dictionary::Dictionary;

mod lookahead;
mod transactions;

pub use keyval_replication::MAX_REPLY_LOG_BYTES;
pub use keyval_routing::router::raw::ClientOptions;
pub use lookahead::{Lookahead, ParsedCommand};
pub use transactions::{DirectTransaction, TransactionLookahead};

/// A command with more arguments skips the fast path and is queued as a request, so that other clients are served in between.
pub const MAX_ARGUMENTS: usize = 257;

/// What a command on the fast path needs to know about its client.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    /// Whether the client accepts a read from a replica that is not the head.
    pub replica_reads: bool,
    /// An id that the caller chooses. If the reply has to wait, it comes in an
    /// [`Effect::Outcomes`](super::Effect::Outcomes) with this id.
    pub ticket: u64,
    /// The command's index among those with the same `ticket`.
    pub place: u32,
    /// Present if the command is numbered. It must be the command's first attempt.
    pub id: Option<&'a WriteId>,
}

/// The result of running a command on the fast path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Execution {
    /// The reply has been written to the `ReplyWriter`.
    Replied,
    /// The head has applied the write, and its reply follows as an effect once every replica has it.
    Waiting,
    /// The command cannot run on the fast path, and has had no effect. It must be sent as a request.
    Declined,
}

/// A data command for a range that a store holds.
#[derive(Clone, Copy, Debug)]
pub struct DirectCall<'a> {
    /// The command. All its keys are in one range, or in one shard.
    pub call: Call<'a>,
    /// The range of the command's first key, and a hint for looking that key up.
    pub way: KeyLocation,
}

impl DirectCall<'_> {
    /// The range that holds the command's first key.
    #[inline]
    pub fn range(&self) -> RangeId {
        self.way.range
    }

    /// Executes the command. `now` must have been read after the command arrived.
    #[inline]
    pub fn execute(&self, store: &mut Store, now: Now, client: Client<'_>, reply: &mut ReplyWriter<'_>) -> Execution {
        self.execute_as(self.call.command.writes(), store, now, client, reply)
    }

    fn execute_as(
        &self,
        writes: bool,
        store: &mut Store,
        now: Now,
        client: Client<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Execution {
        let range = self.way.range;
        if self.way.spans_shard && !self.call.command.work.is_compound {
            store.prefetch_keys(self.call, range);
        }
        let Some(ShardReplica { replication, executor, .. }) = store.replicas.shard_mut(range) else {
            return Execution::Declined;
        };
        let invocation = Invocation {
            operation: Operation::Data(self.call, Some(self.way.hint)),
            range,
            spans_shard: self.way.spans_shard,
            following: self.way.following,
            writes,
            request: None,
            id: client.id,
            replica_reads: client.replica_reads,
            reply_to: ReplyTo { ticket: client.ticket, place: client.place, since: now.instant },
        };
        let mut effects = Vec::new();
        let mut ctx = Context { now, shared: &mut store.shared, effects: &mut effects, expected: 1 };
        let executed = executor.execute(replication, &invocation, reply, &mut ctx);
        assert!(effects.is_empty(), "{range}: a direct call has effects: {effects:?}");
        if executor.is_unsettled() && store.touched.last() != Some(&replication.id().first_range()) {
            store.touched.push(replication.id().first_range());
        }
        super::compression::finish_reads(store);
        match executed {
            Ok(Status::Replied) => Execution::Replied,
            Ok(Status::Waiting) => Execution::Waiting,
            Err(_) => Execution::Declined,
        }
    }
}

impl Store {
    /// The newest dictionary that this store has processed. None before the first.
    #[inline]
    pub fn dictionary(&self) -> Option<&Arc<Dictionary>> {
        self.shared.env.mesh.dictionary()
    }

    /// Whether this store has the head of a range.
    #[inline]
    pub fn is_head(&self, range: RangeId) -> bool {
        self.replicas.shard(range).is_some_and(|replica| replica.replication.is_head())
    }

    /// A counter that grows by the size of each fast-path reply that has to wait for replication. The store's next step resets it.
    #[inline]
    pub fn waiting_reply_bytes(&self) -> usize {
        self.shared.load.reply_bytes()
    }

    /// Whether this store has a replica of a range, and all writes that it has applied are on all serving replicas.
    #[inline]
    pub fn is_clean(&self, range: RangeId) -> bool {
        self.replica(range).is_some_and(|replica| replica.replication.is_clean())
    }

    /// The size of the reply logs of all ranges, in bytes.
    pub fn reply_log_bytes(&self) -> usize {
        self.shared.resources.replies.bytes()
    }

    /// The longest time from executing a write to reporting its outcome.
    pub fn write_timeout(&self) -> Duration {
        self.shared.write_timeout()
    }

    /// Whether fast-path commands have left work, such as writes to forward. The store must then get an input, at least
    /// [`Input::Timer`](super::Input::Timer).
    pub fn is_unsettled(&self) -> bool {
        !self.touched.is_empty()
            || self.shared.indexes.queued() > 0
            || self.shared.memory.is_due()
            || self.shared.resources.replies.is_sweep_due()
    }
}
