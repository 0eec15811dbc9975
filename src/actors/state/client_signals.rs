//! Carries events to a client's session from any thread.
//!
//! A session gets a new address when it moves to another worker, and a message to the old one would
//! be lost. A signal waits in the client's queue instead, for whichever session comes next.

use std::sync::Mutex;

use actix::{Message, Recipient};
use keyval_dispatch::blocking::{Interruption, WaiterId};
use keyval_dispatch::topology::Notice;
use keyval_messages::response::Response;
use tokio::sync::mpsc;

use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::sync::lock;

#[derive(Debug)]
pub enum Signal {
    /// Disconnect, for `CLIENT KILL` or because `client.memory_limit` is exceeded.
    Evict,
    /// End the blocking command, for `CLIENT UNBLOCK`.
    Unblock(Interruption),
    /// The reply to one request of the blocking command with this id.
    BlockingAnswer(WaiterId, Response),
    /// Slots are moving, which a client of the cluster port may want to know.
    Notice(Notice),
    /// Keep this sender until the writes that have started are answered, for `CLIENT PAUSE`.
    AwaitWrites(mpsc::Sender<()>),
    /// An operator has replaced this node as the primary of Sentinel clients.
    Demoted,
}

/// Tells a session that its queue is no longer empty.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Signalled;

#[derive(Debug, Default)]
pub struct SignalQueue(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    signals: Vec<Signal>,
    session: Option<Recipient<Signalled>>,
}

impl SignalQueue {
    /// Names the session to wake from now on, and wakes it if signals are waiting.
    pub fn set_session(&self, session: Recipient<Signalled>) {
        let mut queue = lock(&self.0);
        if !queue.signals.is_empty() {
            deliver(&session, Signalled);
        }
        queue.session = Some(session);
    }

    pub fn send(&self, signal: Signal) {
        let mut queue = lock(&self.0);
        queue.signals.push(signal);
        if let (Some(session), 1) = (&queue.session, queue.signals.len()) {
            deliver(session, Signalled);
        }
    }

    /// Removes all signals, and returns them in the order in which they were sent.
    pub fn take(&self) -> Vec<Signal> {
        std::mem::take(&mut lock(&self.0).signals)
    }
}
