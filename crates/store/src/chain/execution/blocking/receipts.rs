//! What a node of 0.7.0 needs of a head during a rolling upgrade. Such a node does not number its
//! attempts. It asks for a lost result with `Recall`, and the head finds that in a *receipt*: a
//! record that is part of the pop's write. The sweep deletes all receipts after the upgrade.
//!
//! | part | bytes |
//! |---|---|
//! | name | node id, incarnation and client id, each in eight big-endian bytes |
//! | value | sequence of the write and number of the attempt, likewise; then the reply to `Recall` in CBOR |
//!
//! The receipt with an empty name records that a pop got no receipt, because the range had too many.

use keyval_engine::commands::errors;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::client::Reply;
use keyval_types::Sequence;
use keyval_wire::codec;

use super::Caller;
use crate::chain::context::Context;

/// The limit on the memory of one range's receipts.
const MAX_BYTES: usize = 16 << 20;

const OVERFLOW: &[u8] = b"";

/// One attempt of a client, with the range's receipts.
pub(super) struct Receipts<'a> {
    pub keyspace: &'a Keyspace,
    /// The sequence number that the command's write will get.
    pub sequence: Sequence,
    pub caller: Caller,
    pub attempt: u64,
}

impl Receipts<'_> {
    fn name(&self) -> Vec<u8> {
        let Caller { node, waiter, .. } = self.caller;
        [node.0, waiter.incarnation.0, waiter.client].map(u64::to_be_bytes).concat()
    }

    /// The reply to `Recall`, if the client has a receipt for this attempt or a later one. The
    /// attempt must not run then.
    pub fn find(&self) -> Option<Reply> {
        let (attempt, reply) = self.keyspace.receipt(&self.name())?.get(8..)?.split_first_chunk()?;
        let attempt = u64::from_be_bytes(*attempt);
        let result = codec::decode(reply).ok().filter(|_| attempt == self.attempt);
        (attempt >= self.attempt).then(|| result.unwrap_or_else(errors::uncertain))
    }

    /// Stages the receipt for a result. Returns false if there is no room for it.
    pub fn keep(&self, result: &Reply, ctx: &mut Context) -> bool {
        let has_room = self.keyspace.receipt_memory() + result.footprint() <= MAX_BYTES;
        let header = [self.sequence.0, self.attempt].map(u64::to_be_bytes).concat();
        match has_room {
            true => ctx.shared.change_log().put_receipt(&self.name(), &[header, codec::encode(result)].concat()),
            false => ctx.shared.change_log().put_receipt(OVERFLOW, &header),
        }
        has_room
    }

    /// The result of the attempt. If that has not run, a receipt keeps it from running later.
    pub fn recall(&self, ctx: &mut Context) -> Reply {
        let not_applied = Reply::Simple("NOTAPPLIED".into());
        match self.find() {
            Some(result) => result,
            None if self.keyspace.receipt(OVERFLOW).is_none() && self.keep(&not_applied, ctx) => not_applied,
            None => errors::uncertain(),
        }
    }
}
