//! The actor of a session. It shares the session with the worker's [`SessionLoop`](super::SessionLoop),
//! which runs on the same thread, so their borrows never overlap.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context as Task, Poll};

use actix::{Actor, ActorContext, ActorFuture, Addr, AsyncContext, Handler, Message};

use super::Session;
use super::input::Reading;
use super::migration::Residence;
use crate::actors::client::gateway::Ended;
use crate::actors::runtime::mailbox::deliver;

/// Gives a session its messages, timers and socket events.
pub struct SessionActor(pub(super) Rc<RefCell<Session>>);

pub(super) type Context = actix::Context<SessionActor>;

/// What a session does with a message to its actor.
pub trait Handles<M> {
    fn handle(&mut self, message: M, context: &mut Context);
}

impl<M: Message<Result = ()>> Handler<M> for SessionActor
where
    Session: Handles<M>,
{
    type Result = ();

    fn handle(&mut self, message: M, context: &mut Context) {
        self.0.borrow_mut().handle(message, context);
    }
}

impl SessionActor {
    /// Starts the actor of the session that `create` makes for its address.
    pub fn start(create: impl FnOnce(Addr<Self>) -> Session) -> Addr<Self> {
        Self::create(|context| Self(Rc::new(RefCell::new(create(context.address())))))
    }
}

impl Actor for SessionActor {
    type Context = Context;

    fn started(&mut self, context: &mut Context) {
        let session = &mut *self.0.borrow_mut();
        let Some(reader) = session.reader.take() else { return context.stop() };
        session.session_loop.add(session.core.client.id, &self.0);
        session.core.client.pushes.set_session(context.address().recipient());
        session.core.client.signals.set_session(context.address().recipient());
        context.spawn(Settling);
        context.spawn(Reading::new(reader));
        session.arrive(context);
    }

    fn stopped(&mut self, _context: &mut Context) {
        let session = &mut *self.0.borrow_mut();
        session.session_loop.remove(session.core.client.id);
        if session.residence == Residence::Moved {
            return;
        }
        session.blocking.abandon(&mut session.core, &mut session.listening);
        session.core.close_pipeline();
        session.reset_transaction();
        session.listening.stop(&mut session.core);
        deliver(&session.gateway, Ended(session.core.client.id));
    }
}

/// The future that writes new replies after the mailbox has been drained, so that they share one write.
struct Settling;

impl ActorFuture<SessionActor> for Settling {
    type Output = ();

    fn poll(self: Pin<&mut Self>, actor: &mut SessionActor, context: &mut Context, task: &mut Task<'_>) -> Poll<()> {
        let session = &mut *actor.0.borrow_mut();
        session.task.get_or_insert_with(|| task.waker().clone());
        if session.core.answered && !session.core.must_buffer_input() {
            session.core.answered = false;
            session.settle(context);
        }
        Poll::Pending
    }
}
