//! Makes the supervised actors accept the faults that tests inject.

use actix::{ActorContext, AsyncContext, Context, Handler, WrapFuture};
use actix_rt::time::sleep;

use crate::actors::client::gateway::Gateway;
use crate::actors::client::router::Router;
use crate::actors::control::election::Election;
use crate::actors::control::heartbeat::Heartbeat;
use crate::actors::control::ownership::Ownership;
use crate::actors::peer::link_manager::LinkManager;
use crate::actors::runtime::faults::{Fault, PLANTED};
use crate::actors::store::actor::Store;

macro_rules! handle_faults {
    ($($actor:ty),*) => {$(
        impl Handler<Fault> for $actor {
            type Result = ();

            fn handle(&mut self, fault: Fault, context: &mut Context<Self>) {
                match fault {
                    Fault::Panic => panic!("{PLANTED}"),
                    Fault::Stop => context.stop(),
                    Fault::Stall(span) => context.wait(sleep(span).into_actor(self)), // deliberate delay: the injected stall
                }
            }
        }
    )*};
}

handle_faults!(Election, Gateway, Heartbeat, LinkManager, Ownership, Router, Store);
