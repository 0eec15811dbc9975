//! The two ways to send a message to an actor.
//!
//! [`offer`] respects the capacity of the mailbox and may fail. Use it for traffic that has no bound of its own.
//! [`deliver`] ignores the capacity. Use it for messages that must not be lost and whose number is bounded anyway, such
//! as one per dictionary change or per broken link.

use actix::dev::ToEnvelope;
use actix::prelude::SendError;
use actix::{Actor, Addr, Handler, Message, Recipient};

/// The number of queued messages at which [`offer`] fails.
pub const MAILBOX_CAPACITY: usize = 4096;

/// An address that accepts messages of type `M`.
pub trait Mailbox<M> {
    fn try_send(&self, message: M) -> Result<(), SendError<M>>;
    fn do_send(&self, message: M);
}

impl<A, M> Mailbox<M> for Addr<A>
where
    A: Actor<Context: ToEnvelope<A, M>> + Handler<M>,
    M: Message<Result = ()> + Send + 'static,
{
    fn try_send(&self, message: M) -> Result<(), SendError<M>> {
        Addr::try_send(self, message)
    }

    fn do_send(&self, message: M) {
        Addr::do_send(self, message);
    }
}

impl<M: Message<Result = ()> + Send> Mailbox<M> for Recipient<M> {
    fn try_send(&self, message: M) -> Result<(), SendError<M>> {
        Recipient::try_send(self, message)
    }

    fn do_send(&self, message: M) {
        Recipient::do_send(self, message);
    }
}

/// Sends a message unless the mailbox is full or closed. Returns whether it was sent.
pub fn offer<M>(to: &impl Mailbox<M>, message: M) -> bool {
    to.try_send(message).is_ok()
}

/// Sends a message even if the mailbox is full.
pub fn deliver<M>(to: &impl Mailbox<M>, message: M) {
    to.do_send(message);
}
