//! Lists the keys that must leave a range, for the sweep (guard K4 in docs/internals/protocol.md).
//!
//! Under the request's version of the table, no command creates such a key here. Only an intent from an earlier version still can, so the
//! request first waits for the intents on such keys. Expired keys are deleted instead of being listed.

use bytes::Bytes;
use keyval_engine::commands::groups::Listing;
use keyval_engine::commands::{ReplyWriter, Txn};

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::Execution;
use crate::chain::execution::execute::{Handled, Invocation, Status};
use crate::chain::execution::groups::object;
use crate::chain::replication::Replication;

/// The most keys that one request looks at.
const MAX_COUNT: usize = 10_000;

/// A listing ends early once its keys have this many bytes.
const MAX_LISTED_BYTES: usize = 1 << 20;

impl Execution {
    /// Executes a `ListMoving` request. `reply` is as for [`Execution::execute`].
    pub(in crate::chain::execution) fn execute_listing(
        &mut self,
        replication: &mut Replication,
        (cursor, count): (u64, usize),
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> (Status, Handled) {
        self.execute_with(replication, invocation, reply, ctx, |execution, replication, reply, ctx| {
            if let Some(objection) = execution.fence().objection(invocation, ctx) {
                return object(replication, objection, invocation, reply);
            }
            if !execution.announce_groups(replication, ctx) {
                return Handled::MustWait;
            }
            let mut listing = execution.departing_keys(cursor, count.min(MAX_COUNT), ctx.shared);
            if listing.cursor == 0 && !execution.await_earlier_writes(replication, ctx) {
                return Handled::MustWait;
            }
            execution.expire_listed(&mut listing.keys, ctx);
            reply.replace(listing.into_reply());
            Handled::Done
        })
    }

    /// Makes sure that the reply to the running request leaves only once the writes so far are durable (guard K5). Returns false if the
    /// request has to wait.
    fn await_earlier_writes(&mut self, replication: &mut Replication, ctx: &mut Context) -> bool {
        if !replication.may_commit_before_durable(&ctx.shared.limits) {
            return true;
        }
        if !replication.accepts_writes(ctx) {
            return false;
        }
        self.commit_internal(replication, Vec::new(), ctx);
        true
    }

    fn departing_keys(&self, cursor: u64, count: usize, shared: &StoreContext) -> Listing {
        if count == 0 {
            return Listing { cursor, keys: Vec::new() };
        }
        let is_departing = |key: &&[u8]| shared.groups.is_departing(key, self.range);
        let (mut page, mut bytes) = (self.keyspace.scan(cursor, count), 0);
        let last = page.entries.iter().position(|entry| {
            bytes += Some(entry.key()).filter(is_departing).map_or(0, <[u8]>::len);
            bytes >= MAX_LISTED_BYTES
        });
        if let Some(last) = last {
            page = self.keyspace.scan(cursor, last + 1);
        }
        let keys = page.entries.iter().map(|entry| entry.key()).filter(is_departing);
        Listing { cursor: page.next.unwrap_or(0), keys: keys.map(Bytes::copy_from_slice).collect() }
    }

    /// Takes the expired keys off a list, and adds their deletions to the change log.
    fn expire_listed(&mut self, keys: &mut Vec<Bytes>, ctx: &mut Context) {
        let (now, options) = (ctx.now, ctx.shared.options(self.range));
        let mut txn = Txn::new(&mut self.keyspace, ctx.shared.change_log(), now);
        txn.configure(options);
        keys.retain(|key| txn.peek(key).is_some());
    }
}
