//! Faults that tests inject into actors: failures that no state machine sees, because they hit the actor around it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use actix::{Message, Recipient};

use super::sync::lock;

/// The message of an injected panic.
pub const PLANTED: &str = "planted by a test";

#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub enum Fault {
    Panic,
    Stop,
    /// The actor handles no messages for this long.
    Stall(Duration),
}

/// An actor that can be given a fault. For per-worker actors, this is the first worker's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Election,
    Heartbeat,
    Ownership,
    LinkManager,
    Store,
    Router,
    Gateway,
}

impl Target {
    pub const ALL: [Self; 7] =
        [Self::Election, Self::Heartbeat, Self::Ownership, Self::LinkManager, Self::Store, Self::Router, Self::Gateway];
}

/// The addresses through which a test injects faults into the running actors of one node.
#[derive(Default)]
pub struct Faults(Mutex<BTreeMap<Target, Recipient<Fault>>>);

impl Faults {
    pub fn register(&self, target: Target, actor: impl Into<Recipient<Fault>>) {
        lock(&self.0).insert(target, actor.into());
    }

    pub fn inject(&self, target: Target, fault: Fault) {
        self.recipient(target).into_iter().for_each(|actor| actor.do_send(fault));
    }

    /// Whether the target's mailbox is full. Tries twice, because actix lets each sender exceed the capacity once.
    pub fn is_mailbox_full(&self, target: Target) -> bool {
        let is_refused = |actor: &Recipient<Fault>| actor.try_send(Fault::Stall(Duration::ZERO)).is_err();
        self.recipient(target).is_some_and(|actor| is_refused(&actor) || is_refused(&actor))
    }

    fn recipient(&self, target: Target) -> Option<Recipient<Fault>> {
        lock(&self.0).get(&target).cloned()
    }
}
