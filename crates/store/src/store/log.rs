//! Answers the requests of a continuous backup or a mirror for a whole shard, without a range's queue.

use keyval_engine::commands::errors;
use keyval_messages::client::Reply;
use keyval_messages::shard_log::LogRequest;
use keyval_types::Now;
use keyval_wire::codec;

use super::{Effect, Store};
use crate::chain::{Context, PendingRequest};

impl Store {
    /// Takes a request for a shard that this store heads.
    #[cold]
    pub(super) fn on_log_request(&mut self, now: Now, pending: &PendingRequest, effects: &mut Vec<Effect>) {
        let range = pending.request.range();
        let mut ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
        let home = self.replicas.shard_mut(range).expect("the store heads the range");
        let reply = match codec::decode(&pending.request.contents()[0]) {
            Ok(LogRequest::Read(cursors)) => Reply::bulk(codec::encode(&home.replication.read_log(&cursors, &ctx))),
            Ok(LogRequest::Mark { holds }) => Reply::bulk(codec::encode(&home.replication.mark_log(holds, &ctx))),
            Ok(LogRequest::Drain) => {
                home.replication.followers().drain(now.instant);
                Reply::bulk(codec::encode(&home.executor.prepared_in(|_| true).next().is_none()))
            }
            Err(_) => errors::syntax(),
        };
        home.executor.reply_when_clean(&home.replication, pending.reply_to, reply, &mut ctx);
        // Settling the shard also runs the writes that a hold has delayed.
        self.touched.push(range);
    }
}
