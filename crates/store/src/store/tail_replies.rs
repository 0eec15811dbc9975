//! The store's side of replies from the tail (`replies::tail` in `keyval_replication`).

use keyval_types::{Now, RangeId};

use super::Store;
use crate::chain::Context;
use crate::exactly_once::WriteId;
use keyval_replication::TailReply;

impl Store {
    /// Call it right after a direct write has returned `Execution::Waiting`, if its sender expects the reply from its own replica.
    /// If this returns true, the store reports no outcome for the write.
    #[doc(hidden)]
    pub fn leave_reply_to_tail(&mut self, now: Now, range: RangeId, id: &WriteId) -> bool {
        let mut effects = Vec::new();
        let mut ctx = Context { now, shared: &mut self.shared, effects: &mut effects, expected: 1 };
        let Some(replica) = self.replicas.shard_mut(range) else { return false };
        replica.executor.leave_reply_to_tail(&mut replica.replication, id, &mut ctx)
    }

    /// The next reply that the caller must pass to a worker of this node. It should do so after the step's effects, so that the
    /// acknowledgement reaches the head ahead of the client's next command.
    #[doc(hidden)]
    #[inline]
    pub fn take_tail_reply(&mut self) -> Option<TailReply> {
        let workers = self.config.workers;
        std::iter::from_fn(|| self.shared.resources.replies.from_tails.pop_front()).find(|reply| reply.worker < workers)
    }
}
