//! Lists the keys that must leave a range, for the sweep (guard K4 in docs/internals/protocol.md).
//!
//! Under the request's version of the table, no command creates such a key here. Only an intent from an earlier version still can, so the
//! request first waits for the intents on such keys. Expired keys are deleted instead of being listed.

use bytes::Bytes;
use keyval_engine::commands::groups::Listing;
use keyval_engine::commands::{ReplyWriter, Txn};

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::execute::{Blocked, Handled, Invocation, done, reject, require};
use crate::chain::execution::{Executor, RangeData};
use keyval_replication::Replication;

/// The most keys that one request looks at.
const MAX_COUNT: usize = 10_000;

/// A listing ends early once its keys have this many bytes.
const MAX_LISTED_BYTES: usize = 1 << 20;

impl Executor {
    /// The handler of a `ListMoving` request.
    pub(in crate::chain::execution) fn list_departing_keys(
        &mut self,
        replication: &mut Replication,
        (cursor, count): (u64, usize),
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<Handled, Blocked> {
        let range = invocation.range;
        if let Some(objection) = self.ranges[range].objection(invocation, ctx) {
            return reject(objection, replication, invocation, reply);
        }
        self.announce_groups(replication, range, ctx)?;
        let mut listing = self.ranges[range].departing_keys(cursor, count.min(MAX_COUNT), ctx.shared);
        // The last reply follows an empty write, and so leaves only once the writes so far are durable (guard K5).
        if listing.cursor == 0 && replication.has_unsynced_writes(&ctx.shared.env) {
            require(replication.accepts_writes(ctx))?;
            self.commit_internal(replication, range, Vec::new(), ctx);
        }
        self.ranges[range].expire_listed(&mut listing.keys, ctx);
        Ok(done(reply, listing.into_reply()))
    }
}

impl RangeData {
    fn departing_keys(&self, cursor: u64, count: usize, shared: &StoreContext) -> Listing {
        if count == 0 {
            return Listing { cursor, keys: Vec::new() };
        }
        let is_departing = |key: &&[u8]| shared.groups.is_departing(key, self.id);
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
        let context = ctx.call_context(self.id);
        let mut txn = Txn::begin(&mut self.keyspace, ctx.shared.change_log(), context);
        keys.retain(|key| txn.peek(key).is_some());
    }
}
