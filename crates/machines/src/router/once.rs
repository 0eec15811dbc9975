//! Resends a transaction on a pinned (single-range) database if its outcome is unknown, so that a failover does not show as
//! `UNCERTAIN`. This serves meshes below `FeatureLevel::EXACTLY_ONCE`, whose heads understand no numbered commands.
//!
//! Job queues depend on this: Celery pops a message and then stores it with a transaction, and loses the job if that fails.
//!
//! - The transaction gets an id, and the head keeps its reply in a receipt that is part of the same write. Any later head therefore
//!   either returns that reply or runs the transaction for the first time.
//! - It is sent without other commands of its queue, so a resend cannot change their order.
//! - Once it may have been applied, it is never refused as not applied.

use std::time::Duration;

use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_messages::request::{RangeOperation, TransactionId};
use keyval_types::Instant;

use super::refusals::ParkReason;
use super::state::{CommandId, Destination, Route};
use super::{Effect, Router};
use crate::chain::RECEIPT_LIFETIME;
use crate::exactly_once;

/// Transactions are resent only if `client.park` is at most this. Otherwise a resend could arrive after the head has deleted the
/// stored reply (receipt) that prevents a second execution.
const MAX_PARK: Duration = Duration::from_secs(RECEIPT_LIFETIME.as_secs() / 3);

/// The state of a transaction that may be resent.
#[derive(Debug)]
pub(super) struct Resendable {
    id: TransactionId,
    /// The `UNCERTAIN` error to give the client if no resend gets a reply. Set once the outcome of a send is unknown.
    uncertain: Option<Reply>,
}

impl Router {
    /// Gives the only command of a new batch an id, if it is a transaction that may be resent. Pipelines get none, because they
    /// would need a round trip for each transaction. If this node is the head, no id is needed: the client's connection fails
    /// together with the head.
    pub(super) fn make_resendable(
        &self,
        batch: u64,
        session: u64,
        requests: &mut [RangeRequest],
    ) -> Option<Box<Resendable>> {
        let [request] = requests else { return None };
        let is_eligible = request.write
            && request.is_exec()
            && !self.dictionary().is_some_and(exactly_once::is_supported)
            && self.is_pinned(request.range)
            && self.route(request.range) != Route::To(Destination::Here)
            && self.config.park <= MAX_PARK;
        is_eligible.then(|| {
            let id = TransactionId {
                incarnation: self.config.incarnation,
                client: session,
                number: batch,
                is_resent: false,
            };
            request.operation = RangeOperation::Once(id);
            Box::new(Resendable { id, uncertain: None })
        })
    }

    /// Handles a write without a number that may or may not have been applied: holds it for a resend if that is safe, and otherwise
    /// answers it with `reply`.
    pub(super) fn on_unknown_outcome(
        &mut self,
        now: Instant,
        command: CommandId,
        reply: Reply,
        effects: &mut Vec<Effect>,
    ) {
        let deadline = self.command_deadline(command);
        let batch = self.batches.get_mut(&command.batch).expect("the command is not answered");
        let resendable = batch.resendable.as_mut().filter(|_| now < deadline);
        let (Some(resendable), Some(request)) = (resendable, &mut batch.commands[0].request) else {
            self.refuse_overtaken(command, effects);
            return self.refuse(command, reply, effects);
        };
        batch.deadline = deadline;
        request.operation = RangeOperation::Once(TransactionId { is_resent: true, ..resendable.id });
        resendable.uncertain = Some(reply);
        self.park(now, command, ParkReason::Unreachable, effects);
    }

    /// The `UNCERTAIN` error of a transaction that has been resent with its id. None for any other command.
    pub(super) fn once_loss(&self, command: CommandId) -> Option<&Reply> {
        self.batches.get(&command.batch)?.resendable.as_ref()?.uncertain.as_ref()
    }
}
