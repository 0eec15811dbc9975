//! The root of the actor tree. Starts the other actors, takes the node into a mesh, and exits the process.

mod backup_check;
mod backup_log;
mod backups;
mod closing;
mod diagnosis;
mod failover_drill;
#[cfg(test)]
mod fault_handlers;
pub mod own_drain;
mod planned_stop;
mod shutdown;
mod startup;

use std::sync::Arc;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, WrapFuture};
use actix_rt::time::sleep;
use keyval_control::{election, founding};
use keyval_dictionary::Dictionary;
use keyval_messages::ownership::Role;
use keyval_messages::peer::PeerKey;
use keyval_settings::Settings;
use keyval_storage::journal::Journal;
use keyval_types::MeshId;

use crate::actors::control::joining::{Joined, Joining};
use crate::actors::control::{
    discovery, founder, groups, origins, recovery, secret_rotation, timeseries, transfer_notices,
};
use crate::actors::runtime::environment::{Environment, Thread};
use crate::actors::runtime::exit::Exit;
use crate::actors::state::archive::OpenedArchive;
use crate::actors::state::markers::Marker;
use crate::actors::state::messages::Shutdown;
use crate::actors::state::node::Node;
use crate::actors::state::security;
use crate::actors::state::tls::Tls;
use crate::io::streams::Listener;
use crate::io::unix_socket::UnixSocket;

pub const WITNESS_CANNOT_FOUND: &str =
    "a witness stores no data and cannot create a mesh; set mesh.join to the peer address of a drone";

/// Everything that is opened before the first actor starts.
pub struct Resources {
    pub settings: Settings,
    pub environment: Environment,
    pub journal: Journal,
    pub archive: Option<OpenedArchive>,
    pub listeners: Listeners,
    pub tls: Option<Arc<Tls>>,
}

/// The node's four ports, and its Unix socket.
pub struct Listeners {
    /// None if `client.listen` is off.
    pub client: Option<Listener>,
    /// None if `cluster.listen` is off.
    pub cluster: Option<Listener>,
    pub peer: Listener,
    pub console: Listener,
    pub socket: Option<UnixSocket>,
}

pub struct Supervisor {
    node: Arc<Node>,
    control: Thread,
    /// The Raft journal. Held here until the node belongs to a mesh, then passed to the election actor.
    journal: Option<Journal>,
    is_exiting: bool,
}

impl Supervisor {
    /// Starts the supervisor on the current thread, and all other actors below it.
    pub fn launch(resources: Resources) -> Arc<Node> {
        let Resources { settings, environment, journal, archive, listeners, tls } = resources;
        let context = Context::new();
        let mut me = settings.candidate(journal.identity().node, journal.identity().incarnation);
        if settings.cluster.is_off {
            // Clients and tools would dial the address, at which another program may listen.
            me.addresses.cluster.clear();
        }
        let node = Arc::new(Node::new(settings, environment, tls, me, context.address().recipient()));
        log_start(&node);
        security::log_problems(&node);
        let control = node.environment.new_thread();
        startup::start_actors(&node, &control, archive, listeners);
        context.run(Self { node: node.clone(), control, journal: Some(journal), is_exiting: false });
        node
    }

    fn journal(&mut self) -> &mut Journal {
        self.journal.as_mut().expect("a node enters a mesh once")
    }

    /// Creates a mesh whose roster holds only this node.
    fn found_mesh(&mut self) -> Result<MeshId, String> {
        let node = &self.node;
        if node.me.role == Role::Witness {
            return Err(WITNESS_CANNOT_FOUND.into());
        }
        let mesh = founding::new_mesh_id(node.now().wall_ms, u128::from_be_bytes(node.environment.random()));
        if !node.settings.mesh.join.is_empty() {
            // Mark the mesh as unconfirmed before creating it. Otherwise a crash in between could leave a second mesh that never
            // yields to an older one at the join addresses.
            Marker::Unconfirmed.write(node, mesh)?;
        }
        let level = node.environment.feature_level();
        let mut dictionary = Dictionary::bootstrap_at(level, mesh, node.settings.mesh_settings(), node.me.clone())
            .founded_with(node.settings.placement.spread);
        dictionary.peer_key = Some(PeerKey(node.environment.random()));
        let journal = self.journal();
        let first = election::founding_save(&dictionary);
        journal.write(&[first]).and_then(|()| journal.set_mesh(mesh)).map_err(|error| error.to_string())?;
        tracing::info!(%mesh, "created a new mesh");
        Ok(mesh)
    }

    /// Records the mesh that has admitted this node, and removes the marker of any unconfirmed mesh that it had founded before.
    fn join_mesh(&mut self, mesh: MeshId) -> Result<MeshId, String> {
        Marker::Unconfirmed.remove(&self.node)?;
        self.journal().set_mesh(mesh).map_err(|error| error.to_string())?;
        Ok(mesh)
    }

    /// Starts consensus from the state in the journal.
    fn enter_mesh(&mut self, mesh: MeshId) {
        let journal = self.journal.take().expect("a node enters a mesh once");
        let recovered = match journal.recover() {
            Ok(recovered) => recovered,
            Err(error) => return self.exit(&error.to_string(), Exit::Error),
        };
        let node = &self.node;
        if let Some(key) = recovery::peer_key(&recovered) {
            node.recover_peer_key(key);
        }
        node.set_mesh(mesh);
        if let Some(archive) = node.archive() {
            archive.backend.join(mesh);
        }
        tracing::info!(%mesh, term = recovered.hard.term.0, "running as a member of the mesh");
        startup::start_election(node, &self.control, journal, recovered);
        self.control.spawn(discovery::run(node.clone(), mesh));
        self.control.spawn(origins::run(node.clone()));
        self.control.spawn(founder::run(node.clone(), mesh));
        self.control.spawn(secret_rotation::run(node.clone()));
        self.control.spawn(transfer_notices::run(node.clone()));
        diagnosis::start(node);
        groups::start(node);
        timeseries::start(node, mesh);
        let max_heartbeats = node.settings.chaos.commander_max_beacons;
        if max_heartbeats > 0 {
            self.control.spawn(failover_drill::run(node.clone(), max_heartbeats));
        }
    }

    fn exit(&mut self, reason: &str, exit: Exit) {
        if !std::mem::replace(&mut self.is_exiting, true) {
            self.node.environment.exit(reason, exit);
        }
    }
}

fn log_start(node: &Node) {
    let me = &node.me;
    tracing::info!(
        node = %me.name, id = %me.id, incarnation = me.incarnation.0,
        client = %me.addresses.client, cluster = %me.addresses.cluster, peer = %me.addresses.peer,
        console = %me.addresses.console, data_dir = %node.settings.node.data_dir.display(), workers = node.workers,
        "started"
    );
    for name in ["dump.rdb", "appendonlydir", "appendonly.aof"] {
        let path = node.settings.node.data_dir.join(name);
        if path.exists() {
            let path = path.display();
            tracing::warn!(
                "{path} is not loaded; to load its keys, run `keyval ctl import {path}` once, and then remove it"
            );
        }
    }
}

impl Actor for Supervisor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        match self.journal().mesh() {
            Some(mesh) => self.enter_mesh(mesh),
            None => {
                let (node, supervisor) = (self.node.clone(), context.address().recipient());
                self.control.start(move |_| Joining::new(node, supervisor));
            }
        }
        context.spawn(own_drain::cancel_interrupted(self.node.clone()).into_actor(self));
        context.spawn(shutdown::close_when_drained(self.node.clone()).into_actor(self));
        context.spawn(shutdown::handle_signals(self.node.clone()).into_actor(self));
    }
}

impl Handler<Shutdown> for Supervisor {
    type Result = ();

    fn handle(&mut self, Shutdown { reason, exit }: Shutdown, context: &mut Context<Self>) {
        if exit != Exit::Left {
            return self.exit(&reason, exit);
        }
        // A node that has left stores nothing, but may still be forwarding commands, so give its clients time for their replies.
        let node = self.node.clone();
        let give_up = sleep(node.timing().failure_timeout); // deliberate delay: the wait for replies
        let closed = async move { node.close_client_ports(give_up).await };
        context.spawn(closed.into_actor(self).map(move |(), supervisor, _| supervisor.exit(&reason, exit)));
    }
}

impl Handler<Joined> for Supervisor {
    type Result = ();

    fn handle(&mut self, joined: Joined, _context: &mut Context<Self>) {
        let mesh = match joined {
            Joined::Founder => self.found_mesh(),
            Joined::Member(mesh) => self.join_mesh(mesh),
        };
        match mesh {
            Ok(mesh) => self.enter_mesh(mesh),
            Err(reason) => self.exit(&reason, Exit::Error),
        }
    }
}
