//! Lists the keys that must leave a range, for the sweep (guard K4 in docs/internals/protocol.md).
//!
//! Under the request's version of the table, no command creates such a key here. Only an intent from an earlier version still can, so the
//! request first waits for the intents on such keys. Expired keys are deleted instead of being listed.

use bytes::Bytes;
use keyval_engine::commands::groups::Listing;
use keyval_engine::commands::{ReplyWriter, Txn};

use crate::chain::execute::Handled;
use crate::chain::{Context, Invocation, RangeReplica, Status, StoreContext};

/// The most keys that one request looks at.
const MAX_COUNT: usize = 10_000;

/// A listing ends early once its keys have this many bytes.
const MAX_LISTED_BYTES: usize = 1 << 20;

impl RangeReplica {
    /// Executes a `MOVING` request. `reply` is as for [`RangeReplica::execute`].
    pub(in crate::chain) fn execute_listing(
        &mut self,
        (cursor, count): (u64, usize),
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> (Status, Handled) {
        self.execute_with(invocation, reply, ctx, |replica, reply, ctx| {
            if let Some(objection) = replica.objection(invocation, ctx) {
                return replica.object(objection, invocation, reply);
            }
            if !replica.announce_groups(ctx) {
                return Handled::MustWait;
            }
            let mut listing = replica.departing_keys(cursor, count.min(MAX_COUNT), ctx.shared);
            if listing.cursor == 0 && !replica.await_earlier_writes(ctx) {
                return Handled::MustWait;
            }
            replica.expire_listed(&mut listing.keys, ctx);
            reply.replace(listing.into_reply());
            Handled::Done
        })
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
