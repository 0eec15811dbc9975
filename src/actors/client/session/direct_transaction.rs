//! Executes a transaction that has arrived whole on this worker's store, without queueing its commands.
//!
//! Anything unusual is left to the normal `MULTI` queue: watched keys, a restricted user, and a transaction that the store refuses.

use keyval_engine::commands::ReplyWriter;
use keyval_machines::direct::{Client, DirectTransaction, Execution, TransactionLookahead};
use keyval_machines::store::{PREFETCH_GROUP, Store};
use keyval_messages::client::Reply;

use super::Session;
use super::pipeline::Turn;

impl Session {
    /// Executes a few transactions from the front of `input`. Returns their length in bytes.
    #[inline(never)]
    pub(super) fn execute_transactions(&mut self, input: &[u8], store: &mut Store, turn: &mut Turn) -> usize {
        if self.transaction.watched() > 0 || !self.login.is_unrestricted() {
            return 0;
        }
        let (mut lookahead, mut consumed) = (TransactionLookahead::default(), 0);
        lookahead.fill(input, store, self.connection.database(), turn.lookahead);
        for transaction in lookahead.transactions() {
            if !self.execute_transaction(transaction, store, turn) {
                turn.lookahead = 1;
                return consumed;
            }
            consumed += transaction.length;
        }
        turn.lookahead = PREFETCH_GROUP.min(2 * turn.lookahead);
        consumed
    }

    /// Runs a whole `MULTI` ... `EXEC` on this worker's store. Returns false, without any effect, if it cannot run there now.
    fn execute_transaction(&mut self, transaction: DirectTransaction<'_>, store: &mut Store, turn: &mut Turn) -> bool {
        if !self.has_room() || self.batch.may_have_request(transaction.exec.range()) {
            return false;
        }
        // The position of the `EXEC` reply in the batch. If an earlier reply is still missing, the `OK` and `QUEUED` replies are
        // queued too, and take one position together.
        let place = self.batch.next_place() + u32::from(!self.batch.is_done());
        let client = Client { replica_reads: false, ticket: turn.ticket, place };
        let (started, mut reply) = (self.node.environment.instant(), ReplyWriter::building());
        let replies = match (transaction.execute(store, turn.now, client, &mut reply), reply.take_value()) {
            (Execution::Waiting, _) => None,
            (Execution::Replied, replies @ Some(Reply::Array(_))) => replies,
            // A transaction that was declined or failed as a whole has had no effect, so it can be run again on the slow path.
            _ => return false,
        };
        let queued = transaction.queued().len();
        self.reply_encoded(|output| {
            output.extend_from_slice(b"+OK\r\n");
            (0..queued).for_each(|_| output.extend_from_slice(b"+QUEUED\r\n"));
        });
        assert_eq!(place, self.batch.next_place(), "the reply to EXEC has another place than the store was told");
        self.begin_direct_exec(transaction, started, replies.is_none());
        match replies {
            Some(replies) => self.reply(replies),
            None => {
                self.batch.add_pending(self.connection.protocol());
                self.after_dispatch();
                turn.waiting_writes += 1;
            }
        }
        self.connection.command = "exec";
        turn.commands += queued + 2;
        true
    }
}
