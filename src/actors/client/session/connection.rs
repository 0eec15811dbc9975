//! The state of a connection that commands depend on, with its snapshot of the mesh.

use std::cell::Cell;
use std::sync::Arc;

use keyval_acl::User;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dispatch::view::{ConnectionState, PortKind, View};
use keyval_dispatch::{KeyMap, Layout, Planner, Reach, Spec, sentinel};
use keyval_engine::commands::groups::Locator;
use keyval_engine::commands::scripting::{ScriptKind, Sha};
use keyval_engine::commands::{Args, Call};
use keyval_pipeline::{Ordering, Shards, planning_dictionary};
use keyval_resp::{Limits, Protocol};
use keyval_store::direct::ClientOptions;
use keyval_types::{Database, NodeId, RangeId, Version};

use super::coverage::Coverage;
use crate::actors::state::clients::{Client, Endpoint};
use crate::actors::state::node::Node;
use crate::actors::state::view::{primary_of, view_for};

/// The state of a connection that commands depend on.
#[derive(Clone)]
pub struct Connection {
    pub(super) state: ConnectionState,
    /// The connection's user, unless it may do everything. It sees only the keys and channels that it has access to.
    pub(super) restricted_user: Option<Arc<User>>,
    pub(super) endpoint: Endpoint,
    pub(super) handshake: sentinel::Handshake,
    /// Whether the client's first command was `hello`, spelled so.
    pub(super) opens_in_lower_case: bool,
    /// The mesh's state when this batch began.
    pub(super) published: Option<Arc<Published>>,
    /// A dictionary with the key groups that route the commands of this batch.
    planned_by: Option<Arc<Dictionary>>,
    /// Not kept on the client port.
    coverage: Coverage,
    /// The result of [`Connection::primary`] for the last dictionary version.
    primary: Cell<Option<(Version, NodeId)>>,
    /// One more than the highest range id that this connection's commands have needed for a pinned database, that is, a database that
    /// lives in one range. It lets `FLUSHALL` cover ranges that are still being created, and so are not in the dictionary yet.
    ranges_in_use: u16,
    /// The name of the last command, for `CLIENT LIST`. Empty before the first.
    pub(super) command: &'static str,
}

impl Connection {
    /// A new connection, which has not authenticated.
    pub fn new(client: &Client) -> Self {
        let state = ConnectionState::new(client.id, true);
        Self {
            state,
            restricted_user: None,
            endpoint: client.endpoint,
            handshake: sentinel::Handshake::default(),
            opens_in_lower_case: false,
            published: None,
            planned_by: None,
            coverage: Coverage::default(),
            primary: Cell::new(None),
            ranges_in_use: 0,
            command: "",
        }
    }

    /// Updates the connection's snapshot of the mesh's state.
    pub fn refresh(&mut self, node: &Node) {
        self.published = node.observed();
    }

    /// Has the key groups of this dictionary plan the next commands. Without one, those of the snapshot do.
    pub(super) fn plan_by(&mut self, dictionary: Option<&Arc<Dictionary>>) {
        let dictionary = dictionary.or(self.published.as_ref().map(|published| &published.dictionary));
        // All workers share the reference count, so it is touched only for a new dictionary.
        if self.planned_by.as_ref().map(Arc::as_ptr) != dictionary.map(Arc::as_ptr) {
            self.planned_by = dictionary.cloned();
        }
    }

    /// The dictionary by which commands are planned. None while the node is joining.
    pub(super) fn dictionary(&self) -> Option<&Dictionary> {
        Some(&**planning_dictionary(&self.published.as_ref()?.dictionary, self.planned_by.as_ref()))
    }

    /// Takes note of a command, whose `name` is spelled as the client sent it.
    #[inline]
    pub(super) fn follow_handshake(&mut self, spec: &Spec, name: &[u8]) {
        if self.handshake == sentinel::Handshake::Start {
            self.opens_in_lower_case |= name == b"hello";
        }
        self.handshake.advance(spec);
    }

    /// Updates what `CLIENT LIST` shows.
    pub fn record_activity(&self, client: &Client, wall_ms: u64) {
        client.record_activity(wall_ms, &self.state, self.command);
    }

    /// The RESP version in which replies are encoded.
    pub fn protocol(&self) -> Protocol {
        self.state.protocol
    }

    /// The size limits on the client's commands, which are tighter before it has authenticated.
    pub fn limits(&self) -> Limits {
        if self.state.authenticated { Limits::CLIENT } else { Limits::UNAUTHENTICATED }
    }

    /// Whether the client has authenticated, or need not.
    pub fn is_authenticated(&self) -> bool {
        self.state.authenticated
    }

    pub(super) fn port(&self) -> PortKind {
        self.endpoint.kind()
    }

    /// The client port takes any keys, and answers none with `MOVED`.
    pub fn is_on_client_port(&self) -> bool {
        self.endpoint == Endpoint::Client
    }

    /// The node for whose slots the cluster port or replica port answers.
    #[inline]
    pub(super) fn primary(&self, node: &Node, dictionary: &Dictionary) -> NodeId {
        let known = self.primary.get().filter(|(version, _)| *version == dictionary.version);
        let primary = known.map_or_else(|| primary_of(dictionary, node.me.id, self.endpoint), |(_, primary)| primary);
        self.primary.set(Some((dictionary.version, primary)));
        primary
    }

    /// Whether the port takes such a command for its own slots. A replica takes only reads after `READONLY`.
    #[inline]
    pub(super) fn has_role_for(&self, writes: bool) -> bool {
        self.endpoint != Endpoint::Replica || self.state.readonly && !writes
    }

    /// Whether a replica other than the head may serve this client's reads. A cluster client must opt in with `READONLY`.
    pub fn accepts_replica_reads(&self) -> bool {
        // A client with `CLIENT TRACKING` reads from the head. A write that began before the key was tracked sends no invalidation,
        // and another replica may not have that write yet.
        (self.is_on_client_port() || self.state.readonly) && self.state.tracking.is_none()
    }

    pub(super) fn view(&self, node: &Node, spec: &Spec) -> View {
        view_for(node, spec, self.state.id, self.endpoint, self.published.as_ref())
    }

    pub(super) fn layout(&self, node: &Node) -> Layout {
        let layout = match self.dictionary() {
            Some(dictionary) => Layout::of(dictionary, self.database()),
            None => {
                Layout::assumed(node.settings.mesh.ranges.into(), node.settings.databases.pin_zero, self.database())
            }
        };
        let known = self.published.as_ref().map_or(0, |published| published.dictionary.chains.len());
        Layout { total: layout.total.max(known).max(self.ranges_in_use.into()), ..layout }
    }

    pub(super) fn planner(&self, node: &Node) -> Planner<'_> {
        Planner::new(self.layout(node), self.dictionary())
    }

    /// The ranges that a command may cover, as of the last [`Connection::update_coverage`].
    pub(super) fn reach(&self) -> Reach<'_> {
        if self.is_on_client_port() { Reach::Mesh } else { self.coverage.reach() }
    }

    /// Like [`Connection::reach`], for a command on all keys.
    pub(super) fn reach_of_all_keys(&self) -> Reach<'_> {
        if self.coverage.has_all_ranges { Reach::Mesh } else { self.reach() }
    }

    /// The ranges for which the cluster port or replica port answers now.
    pub(super) fn own_ranges(&mut self, node: &Node) -> Arc<Vec<RangeId>> {
        self.update_coverage(node);
        self.coverage.ranges.clone()
    }

    /// The ranges whose keys a script or transaction of those ports sees in `SCAN` and its like. None for all.
    pub(super) fn visible_ranges(&mut self, node: &Node) -> Option<Arc<Vec<RangeId>>> {
        Some(self.own_ranges(node)).filter(|_| !self.coverage.has_all_ranges)
    }

    /// Records that this connection uses the ranges in `map`, so that its `FLUSHALL` covers them even while they are being created.
    pub(super) fn note_use_of(&mut self, map: KeyMap) {
        if map.is_pinned() && self.published.is_some() {
            self.ranges_in_use = self.ranges_in_use.max(map.ids().end);
        }
    }

    /// The database that the client chose with `SELECT`.
    #[inline]
    pub(super) fn database(&self) -> Database {
        self.state.database
    }

    /// Updates the slots of the port, if the dictionary has changed.
    pub(super) fn update_coverage(&mut self, node: &Node) {
        let Some(published) = &self.published else { return };
        if self.coverage.version != published.dictionary.version {
            self.coverage = Coverage::of(&published.dictionary, self.primary(node, &published.dictionary));
        }
    }

    /// What sends requests to whole shards. None on the cluster port, and while the node is joining.
    pub(super) fn shards<'a>(&'a self, node: &'a Node) -> Option<Shards<'a>> {
        let dictionary = self.dictionary().filter(|_| self.is_on_client_port())?;
        Some(Shards { dictionary, database: self.database(), confinement: &node.scripts.confinement })
    }

    /// Whether a script is expected to use only the keys of its range, or of a packed mesh's shard.
    pub(super) fn is_confined(&self, node: &Node, script: Args<'_>, locator: Locator<'_>) -> bool {
        if !self.is_on_client_port() {
            return keyval_dispatch::scripting::is_confined_on_cluster_port(script);
        }
        locator.is_packed() || node.scripts.confinement.is_confined(script, locator)
    }

    /// Whether a script may be sent together with later commands: the node knows it, and expects it to stay within its range.
    pub(super) fn knows_script(
        &self,
        node: &Node,
        call: Call<'_>,
        locator: Locator<'_>,
        dictionary: &Dictionary,
    ) -> bool {
        // The router knows only the slots of the cluster port.
        if self.endpoint == Endpoint::Replica || !self.is_confined(node, call.args, locator) {
            return false;
        }
        let scripts = &dictionary.scripts;
        let name = call.args[1];
        match ScriptKind::of(call.command) {
            Some(ScriptKind::Sha) => Sha::parse(name).is_some_and(|sha| scripts.scripts.contains_key(sha.as_str())),
            Some(ScriptKind::Function) => {
                scripts.function(&String::from_utf8_lossy(name).to_ascii_lowercase()).is_some()
            }
            // A new script is dispatched, which stores it for `EVALSHA`.
            Some(ScriptKind::Source) => scripts.scripts.contains_key(Sha::of(name).as_str()),
            None => true,
        }
    }

    /// What the routes of the connection's commands depend on.
    #[inline]
    pub(super) fn options(&self) -> ClientOptions {
        ClientOptions {
            protocol: self.protocol(),
            replica_reads: self.accepts_replica_reads(),
            database: self.database(),
            is_on_client_port: self.is_on_client_port(),
        }
    }

    /// The order of the connection's commands. Cluster clients order nothing across slots themselves.
    pub(super) fn ordering(&self, node: &Node) -> Ordering {
        match node.settings.client.ordering {
            keyval_settings::Ordering::Causal if self.is_on_client_port() => Ordering::Causal,
            keyval_settings::Ordering::Strict if self.is_on_client_port() => Ordering::Strict,
            _ => Ordering::Slot,
        }
    }
}
