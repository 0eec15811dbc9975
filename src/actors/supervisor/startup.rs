//! Starts each actor on its thread and connects the actors to each other.

use std::sync::Arc;

use actix::{Actor, Addr, AsyncContext, Message, Recipient};
use keyval_control::election;
use keyval_messages::election::Recovered;
use keyval_settings::{ArchiveMode, Buffers};
use keyval_storage::journal::Journal;
use keyval_store::store::{self, Replay};

use super::{Listeners, backups};
use crate::actors::archive::{monitor, writer};
use crate::actors::client::gateway::Gateway;
use crate::actors::client::router::Router;
use crate::actors::client::script_orders;
use crate::actors::console::server::Console;
use crate::actors::control::election::Election;
use crate::actors::control::heartbeat::Heartbeat;
use crate::actors::control::ownership::Ownership;
use crate::actors::peer::link_manager::LinkManager;
use crate::actors::peer::listener::PeerListener;
use crate::actors::runtime::environment::Thread;
#[cfg(test)]
use crate::actors::runtime::faults::Target;
use crate::actors::runtime::machine_actor::Start;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::addresses::Actors;
use crate::actors::state::archive::{ArchiveHandle, OpenedArchive};
use crate::actors::state::node::Node;
use crate::actors::state::pubsub;
use crate::actors::store::actor::Store;
use crate::actors::store::addresses::Stores;
use crate::actors::store::worker::store_config;

/// Starts every actor that does not depend on the mesh. The ports are served last, once all addresses are known.
pub fn start_actors(node: &Arc<Node>, control: &Thread, archive: Option<OpenedArchive>, listeners: Listeners) {
    let replay = archive.as_ref().map(|archive| archive.replay.clone());
    let writer_queue = archive.map(|archive| {
        let (handle, queue) = ArchiveHandle::new(archive);
        node.set_archive(handle);
        queue
    });
    let threads: Vec<Thread> = (0..node.workers).map(|_| node.environment.new_thread()).collect();
    let stores = Stores::default();

    let seed = node.environment.seed();
    let heartbeat = start(node, &stores, control, move |node, _| Heartbeat::new(node, seed));
    let seed = node.environment.seed();
    let ownership = start(node, &stores, control, move |node, _| Ownership::new(node, seed));
    let link_manager = start(node, &stores, control, LinkManager::new);
    let (store_addresses, routers): (Vec<_>, Vec<_>) = (threads.iter().enumerate())
        .map(|(worker, thread)| start_worker(node, &stores, thread, worker, replay.clone()))
        .unzip();

    stores.set(store_addresses.clone());
    node.set_actors(Actors {
        heartbeat: heartbeat.clone().recipient(),
        health_reports: heartbeat.clone().recipient(),
        ownership: ownership.clone().recipient(),
        joins: ownership.clone().recipient(),
        orders: ownership.clone().recipient(),
        verifications: ownership.clone().recipient(),
        reports: ownership.clone().recipient(),
        tasks: ownership.clone().recipient(),
        link_manager: link_manager.clone().recipient(),
        worker_links: link_manager.clone().recipient(),
        queries: routers[0].clone().recipient(),
        stores: recipients(&store_addresses),
        health_checks: recipients(&store_addresses),
        routers: recipients(&routers),
        group_samples: recipients(&routers),
        threads,
    });
    if let Some((handle, queue)) = node.archive().zip(writer_queue) {
        writer::start(node, handle.backend.clone(), queue);
        monitor::start(node);
    }
    node.actors().threads[0].spawn(pubsub::follow_dictionary(node.clone()));
    script_orders::start_committing(node);
    deliver(&heartbeat, Start);
    deliver(&ownership, Start);
    store_addresses.iter().for_each(|store| deliver(store, Start));
    routers.iter().for_each(|router| deliver(router, Start));

    let Listeners { client, cluster, peer, console, socket } = listeners;
    start(node, &stores, control, |node, stores| PeerListener::new(node, stores, peer));
    let gateways = Gateway::start_all(node, &routers, client, cluster, socket);
    Console::new(node.clone(), console, gateways.clone()).start();
    if node.environment.has_files() {
        actix_rt::spawn(backups::run(node.clone(), gateways.clone()));
    }

    #[cfg(test)]
    {
        node.faults.register(Target::Heartbeat, heartbeat);
        node.faults.register(Target::Ownership, ownership);
        node.faults.register(Target::LinkManager, link_manager);
        node.faults.register(Target::Store, stores[0].clone());
        node.faults.register(Target::Router, routers[0].clone());
        node.faults.register(Target::Gateway, gateways[0].clone());
    }
}

pub fn start_election(node: &Arc<Node>, control: &Thread, journal: Journal, recovered: Recovered) {
    let config = election::Config {
        incarnation: node.me.incarnation,
        me: node.me.id,
        role: node.me.role,
        timing: node.settings.timing(),
        voters: node.settings.election.voters,
        seed: node.environment.seed(),
    };
    let shared = node.clone();
    let _election = control.start(move |context| {
        // Register the address before the actor publishes its first roster, which starts peer connections that report to it.
        shared.set_election(context.address().recipient());
        let machine = election::Election::new(config, recovered, shared.now()).with_incarnation(shared.me.incarnation);
        let machine = machine.with_feature_level(shared.environment.feature_level());
        Election::new(shared, machine, journal, context.address())
    });
    #[cfg(test)]
    node.faults.register(Target::Election, _election);
}

/// Starts an actor on `thread`, giving its constructor clones of the shared handles.
fn start<A: Actor<Context = actix::Context<A>>>(
    node: &Arc<Node>,
    stores: &Stores,
    thread: &Thread,
    make: impl FnOnce(Arc<Node>, Stores) -> A + Send + 'static,
) -> Addr<A> {
    let (node, stores) = (node.clone(), stores.clone());
    thread.start(move |_| make(node, stores))
}

fn recipients<A: Actor, M: Message<Result = ()> + Send>(addresses: &[Addr<A>]) -> Vec<Recipient<M>>
where
    Addr<A>: Into<Recipient<M>>,
{
    addresses.iter().cloned().map(Into::into).collect()
}

fn start_worker(
    node: &Arc<Node>,
    stores: &Stores,
    thread: &Thread,
    worker: usize,
    replay: Option<Arc<Replay>>,
) -> (Addr<Store>, Addr<Router>) {
    let store = start(node, stores, thread, move |node, stores| {
        let machine = store_machine(&node, worker, replay.as_deref());
        Store::new(node, stores, worker, machine)
    });
    let (node, stores) = (node.clone(), stores.clone());
    (store, thread.start(move |context| Router::new(node, stores, worker, context.address())))
}

fn store_machine(node: &Node, worker: usize, replay: Option<&Replay>) -> store::Store {
    let mut machine = store::Store::with_limits(store_config(node, worker), store_limits(node, replay.is_some()));
    if let Some((handle, replay)) = node.archive().zip(replay) {
        machine.expect_archived(replay.copies.keys().copied());
        machine.describe_archive(replay.copies.clone(), handle.intact_since);
    }
    machine
}

/// An equal share of the node's limits for each worker. A store takes more while fewer workers have shards.
fn store_limits(node: &Node, has_archive: bool) -> store::Limits {
    let (settings, workers, defaults) = (&node.settings, node.workers, store::Limits::default());
    let moving = settings.placement.budget.div_ceil(workers) as u64;
    store::Limits {
        moving: (moving > 0).then_some(moving),
        archiving: match settings.archive.mode {
            ArchiveMode::Behind if has_archive => store::Archiving::within(settings.archive.window),
            ArchiveMode::Through if has_archive => store::Archiving::Through,
            _ => store::Archiving::Off,
        },
        shared: settings.archive.is_shared(),
        memory: settings.limits().worker_memory,
        unarchived_bytes: Buffers::of(settings).unarchived / workers,
        ring_bytes: Buffers::of(settings).ring,
        eviction: settings.memory.policy,
        ..defaults
    }
}
