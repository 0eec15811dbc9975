//! Stores the reply of a transaction as a *receipt*, so that a head applies a resent transaction at most once.
//!
//! A receipt's name is the connection's id, as for blocking pops, followed by `t`. The value has the transaction's number, and its
//! reply unless that is too large. The receipt named `t` alone records that a transaction got none because the range had too many.

use keyval_engine::commands::ReplyWriter;
use keyval_messages::client::Reply;
use keyval_messages::request::TransactionId;
use keyval_types::NodeId;
use keyval_wire::codec;
use keyval_wire::legacy::requests::{decode_response, encode_response};

use super::{MAX_RECEIPT_BYTES, MAX_RECEIPTS, Receipt, Receipts};
use crate::chain::context::Context;
use crate::chain::execution::Execution;
use crate::chain::execution::execute::{Handled, Invocation, Status};
use crate::chain::replication::Replication;

const SUFFIX: &[u8] = b"t";
const OVERFLOW: &[u8] = SUFFIX;

/// A larger reply is not stored for resends, because it would be replicated with every such transaction.
const MAX_REPLY_BYTES: usize = 16 << 10;

impl Execution {
    /// Executes a transaction unless it may have run before. `reply` is as for [`Execution::execute`].
    pub(in crate::chain::execution) fn execute_once(
        &mut self,
        replication: &mut Replication,
        (from, id): (NodeId, TransactionId),
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> (Status, Handled) {
        let name = [[from.0, id.incarnation.0, id.client].map(u64::to_be_bytes).as_flattened(), SUFFIX].concat();
        self.execute_with(replication, invocation, reply, ctx, |execution, replication, reply, ctx| {
            if let Some(earlier) = execution.receipts(replication).earlier_reply(&name, id) {
                reply.respond(decode_response(earlier));
                return Handled::Done;
            }
            let handled = execution.run(replication, invocation, reply, ctx);
            // If a script of the transaction must run again, everything is rolled back, so there is no reply to store.
            if handled.has_reply() {
                let result = reply.take_response().expect("a queued command's reply is built as a value");
                execution.receipts(replication).keep_reply(&name, id, &encode_response(result.clone()), ctx);
                reply.respond(result);
            }
            handled
        })
    }
}

impl Receipts<'_> {
    /// The reply to a transaction that must not run, because it has run or may have.
    fn earlier_reply(&self, name: &[u8], id: TransactionId) -> Option<Reply> {
        let unknown = || Reply::error("UNCERTAIN the reply was lost; the transaction may or may not have been applied");
        match self.keyspace.receipt(name).and_then(Receipt::decode) {
            Some(receipt) if receipt.attempt == id.number => {
                Some(codec::decode(receipt.reply).unwrap_or_else(|_| unknown()))
            }
            Some(receipt) if receipt.attempt > id.number => Some(unknown()),
            // A resend must not run if receipts have run out: the original may have run without one, or may still run afterwards.
            _ => (id.is_resent && (self.keyspace.receipt(OVERFLOW).is_some() || !self.has_room_for_transaction()))
                .then(unknown),
        }
    }

    /// Stores the transaction's number and reply as part of its write, so that a resend can be answered without running it again.
    fn keep_reply(&self, name: &[u8], id: TransactionId, result: &Reply, ctx: &mut Context) {
        if !self.has_room_for_transaction() && self.keyspace.receipt(name).is_none() {
            return self.put_receipt(OVERFLOW, 0, &[], ctx);
        }
        let room = (MAX_RECEIPT_BYTES / 2).saturating_sub(self.keyspace.receipt_bytes()).min(MAX_REPLY_BYTES);
        let encoded =
            (result.bulk_bytes() <= room).then(|| codec::encode(result)).filter(|encoded| encoded.len() <= room);
        self.put_receipt(name, id.number, encoded.as_deref().unwrap_or_default(), ctx);
    }

    /// Whether a transaction may store its reply. Half of the room is reserved for blocking pops, whose results cannot be read again.
    fn has_room_for_transaction(&self) -> bool {
        self.keyspace.receipt_count() < MAX_RECEIPTS / 2
    }
}
