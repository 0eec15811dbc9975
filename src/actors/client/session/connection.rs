//! The state of a connection that commands depend on, with its snapshot of the mesh.

use std::sync::Arc;

use bytes::Bytes;
use keyval_acl::User;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dispatch::view::{ConnectionState, PortKind, View};
use keyval_dispatch::{KeyMap, Layout, Planner, Reach, Spec, sentinel};
use keyval_engine::commands::groups::Locator;
use keyval_engine::commands::scripting::{ScriptKind, Sha};
use keyval_engine::commands::{Args, Call};
use keyval_messages::client::Reply;
use keyval_pipeline::{Ordering, Shards, planning_dictionary};
use keyval_resp::{Limits, Protocol};
use keyval_store::direct::ClientOptions;
use keyval_types::{Database, NodeId, RangeId};

use super::coverage::Coverage;
use crate::actors::state::clients::{Client, Endpoint};
use crate::actors::state::node::Node;
use crate::actors::state::view::view_for;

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
    /// Whether a command of this batch covers the keys of other nodes, although it came to the cluster port.
    pub(super) covers_others: bool,
    /// Whether the last command on all keys covers the whole mesh. It still does if it is planned again.
    reaches_mesh: bool,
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
            covers_others: false,
            reaches_mesh: false,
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

    /// Whether commands for other nodes are forwarded, rather than answered with `MOVED`.
    pub fn forwards(&self) -> bool {
        self.endpoint == Endpoint::Client
    }

    /// Whether commands for other nodes are passed on to them. An endpoint that is shown as a replica
    /// answers for its primary, like a replica in Valkey: commands on all keys, and reads after
    /// `READONLY`.
    pub(super) fn passes_on(&mut self, node: &Node, writes: impl FnOnce() -> bool) -> bool {
        if self.forwards() || self.covers_others {
            return true;
        }
        if !self.state.readonly || writes() {
            return false;
        }
        self.refresh(node);
        self.update_heads(node);
        self.coverage.passes_reads_on
    }

    /// Whether a replica other than the head may serve this client's reads. A cluster client must opt in with `READONLY`, because it
    /// learns of a new head only from `MOVED`.
    pub fn accepts_replica_reads(&self) -> bool {
        // A client with `CLIENT TRACKING` reads from the head. A write that began before the key was tracked sends no invalidation,
        // and another replica may not have that write yet.
        (self.forwards() || self.state.readonly) && self.state.tracking.is_none()
    }

    pub(super) fn view(&self, node: &Node, spec: &Spec) -> View {
        view_for(node, spec, self.state.id, self.endpoint, self.published.as_ref())
    }

    /// This node's id on the cluster port, where commands for the keys of other nodes are
    /// redirected. `None` on the client port.
    pub(super) fn only_head(&self, node: &Node) -> Option<NodeId> {
        (!self.forwards()).then_some(node.me.id)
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

    /// The ranges that a command may cover, as of the last [`Connection::update_heads`].
    pub(super) fn reach(&self) -> Reach<'_> {
        if self.forwards() { Reach::Mesh } else { Reach::Node(&self.coverage.ranges) }
    }

    /// Like [`Connection::reach`], for the last command on all keys.
    pub(super) fn reach_of_all_keys(&self) -> Reach<'_> {
        if self.reaches_mesh { Reach::Mesh } else { self.reach() }
    }

    /// Prepares the cluster port for planning a command on all keys.
    pub(super) fn prepare_for_all_keys(&mut self, node: &Node, spec: &Spec, arguments: &[Bytes]) -> Result<(), Reply> {
        self.update_heads(node);
        if self.coverage.would_strand_scan(&self.state, spec, arguments) {
            // After this error the client reads the slot map and begins again.
            return Err(Reply::error("CLUSTERDOWN this node's slots have moved; begin the scan at their new primary"));
        }
        self.reaches_mesh = self.coverage.includes_mesh(&self.state, spec, arguments);
        self.covers_others |= self.reaches_mesh || self.endpoint == Endpoint::Replica;
        Ok(())
    }

    /// The ranges whose keys a script sees in `SCAN` and its like. None for all.
    pub(super) fn ranges_of_scripts(&self) -> Option<Arc<Vec<RangeId>>> {
        (!self.forwards() && !self.coverage.has_all_slots_for(&self.state)).then(|| self.coverage.ranges.clone())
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

    /// Updates who heads the slots, if the dictionary has changed.
    pub(super) fn update_heads(&mut self, node: &Node) {
        let Some(published) = &self.published else { return };
        if self.coverage.version != published.dictionary.version {
            self.coverage = Coverage::of(published, node.me.id, self.endpoint);
        }
    }

    /// What sends requests to whole shards. None on the cluster port, and while the node is joining.
    pub(super) fn shards<'a>(&'a self, node: &'a Node) -> Option<Shards<'a>> {
        let dictionary = self.dictionary().filter(|_| self.forwards())?;
        Some(Shards { dictionary, database: self.database(), confinement: &node.scripts.confinement })
    }

    /// Whether a script is expected to use only the keys of its range, or of a packed mesh's shard.
    pub(super) fn is_confined(&self, node: &Node, script: Args<'_>, locator: Locator<'_>) -> bool {
        if !self.forwards() {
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
        if !self.is_confined(node, call.args, locator) {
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
            forwards: self.forwards(),
        }
    }

    /// The order of the connection's commands. Cluster clients order nothing across slots themselves.
    pub(super) fn ordering(&self, node: &Node) -> Ordering {
        match node.settings.client.ordering {
            keyval_settings::Ordering::Causal if self.forwards() => Ordering::Causal,
            keyval_settings::Ordering::Strict if self.forwards() => Ordering::Strict,
            _ => Ordering::Slot,
        }
    }
}
