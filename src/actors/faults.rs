//! Harm that tests do to actors (`ring`): the kinds of trouble that no machine sees, since they befall the actor around it.

use std::time::Duration;

use actix::{ActorContext, AsyncContext, Context, Handler, Message, Recipient, WrapFuture};
use actix_rt::time::sleep;

use crate::actors::client::gateway::Gateway;
use crate::actors::client::router::Router;
use crate::actors::control::election::Election;
use crate::actors::control::heartbeat::Heartbeat;
use crate::actors::control::ownership::Ownership;
use crate::actors::peer::link_manager::LinkManager;
use crate::actors::state::node::Node;
use crate::actors::store::actor::Store;

/// What a planted panic says.
pub const PLANTED: &str = "planted by a test";

/// What befalls an actor.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub enum Fault {
    /// It panics.
    Panic,
    /// It stops.
    Stop,
    /// It does nothing for so long; what it is told waits in its mailbox.
    Stall(Duration),
}

/// Kinds of actors that can be harmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// Votes and the log.
    Election,
    /// Beacons and leases.
    Heartbeat,
    /// The commander's plans.
    Ownership,
    /// Keeps the links.
    LinkManager,
    /// Holds the ranges of a worker.
    Store,
    /// Where commands go.
    Router,
    /// Accepts clients.
    Gateway,
}

impl Target {
    /// All of them.
    pub const ALL: [Self; 7] =
        [Self::Election, Self::Heartbeat, Self::Ownership, Self::LinkManager, Self::Store, Self::Router, Self::Gateway];

    /// Harms one of a node: of those that each worker has, the first.
    pub fn inject(self, node: &Node, harm: Fault) {
        self.of(node).into_iter().for_each(|actor| actor.do_send(harm));
    }

    /// Whether its mailbox takes nothing more from one who has just sent something: each sender may go over the bound once.
    pub fn is_full(self, node: &Node) -> bool {
        let is_refused = |actor: &Recipient<Fault>| actor.try_send(Fault::Stall(Duration::ZERO)).is_err();
        self.of(node).is_some_and(|actor| is_refused(&actor) || is_refused(&actor))
    }

    fn of(self, node: &Node) -> Option<Recipient<Fault>> {
        let actors = node.actors();
        Some(match self {
            Self::Election => node.election()?.clone().recipient(),
            Self::Heartbeat => actors.heartbeat.clone().recipient(),
            Self::Ownership => actors.ownership.clone().recipient(),
            Self::LinkManager => actors.link_manager.clone().recipient(),
            Self::Store => actors.stores[0].clone().recipient(),
            Self::Router => actors.routers[0].clone().recipient(),
            Self::Gateway => node.gateways()[0].clone().recipient(),
        })
    }
}

macro_rules! can_be_harmed {
    ($($actor:ty),*) => {$(
        impl Handler<Fault> for $actor {
            type Result = ();

            fn handle(&mut self, harm: Fault, context: &mut Context<Self>) {
                match harm {
                    Fault::Panic => panic!("{PLANTED}"),
                    Fault::Stop => context.stop(),
                    // Not a guess: the span itself is what counts.
                    Fault::Stall(span) => context.wait(sleep(span).into_actor(self)),
                }
            }
        }
    )*};
}

can_be_harmed!(Router, Election, LinkManager, Gateway, Heartbeat, Ownership, Store);
