//! The state of a connection that commands depend on, with its snapshot of the mesh.

use std::sync::Arc;

use keyval_commands::connection::{self as connection_commands, Need};
use keyval_commands::view::{ConnectionState, Identity, NodeStats, PortKind, View, headed_ranges};
use keyval_commands::{KeyMap, Layout, Spec, sentinel};
use keyval_engine::commands::scripting::{ScriptKind, Sha};
use keyval_engine::commands::{Args, Call};
use keyval_engine::resp::{Limits, Protocol};
use keyval_machines::election::Published;
use keyval_pipeline::Ordering;
use keyval_settings::{MultiKey, Settings};
use keyval_types::{Database, NodeId, RangeId, Version};

use crate::actors::runtime::sync::lock;
use crate::actors::state::clients::Client;
use crate::actors::state::info;
use crate::actors::state::node::Node;
use crate::actors::state::sentinel::discovery_state;

/// The state of a connection that commands depend on.
#[derive(Clone)]
pub struct Connection {
    pub(super) state: ConnectionState,
    pub(super) port: PortKind,
    /// The mesh's state when this batch began.
    pub(super) published: Option<Arc<Published>>,
    /// A dictionary version and the ranges that this node headed in it. On the cluster port, commands without keys cover only those.
    pub(super) headed: (Version, Vec<RangeId>),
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
            port: client.port,
            published: None,
            headed: (Version(0), Vec::new()),
            ranges_in_use: 0,
            command: "",
        }
    }

    /// Updates the connection's snapshot of the mesh's state.
    pub fn refresh(&mut self, node: &Node) {
        self.published = node.observed();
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

    /// Whether commands for other nodes are forwarded, rather than answered with `MOVED`.
    pub fn forwards(&self) -> bool {
        self.port == PortKind::Plain
    }

    /// Whether a replica other than the head may serve this client's reads. A cluster client must opt in with `READONLY`, because it
    /// learns of a new head only from `MOVED`.
    pub fn accepts_replica_reads(&self) -> bool {
        // A client with `CLIENT TRACKING` reads from the head. A write that began before the key was tracked sends no invalidation,
        // and another replica may not have that write yet.
        (self.forwards() || self.state.readonly) && self.state.tracking.is_none()
    }

    pub(super) fn view(&self, node: &Node, spec: &Spec) -> View {
        let need = connection_commands::need(spec);
        View {
            me: if need == Some(Need::Settings) { Arc::new(self.identity(node)) } else { node.identity.clone() },
            published: if sentinel::is_discovery(spec) { discovery_state(node) } else { self.published.clone() },
            door: self.port,
            now: node.now(),
            clients: match need {
                Some(Need::Clients) => node.clients.list(..),
                Some(Need::Client) => node.clients.list(self.state.id..=self.state.id),
                _ => Vec::new(),
            },
            facts: need.filter(|need| !matches!(need, Need::Clients | Need::Client)).map(|need| self.facts(node, need)),
        }
    }

    fn facts(&self, node: &Node, need: Need) -> Arc<NodeStats> {
        let mut facts = info::facts_since_reset(node, need);
        if let (Need::Statistics, Some(published)) = (need, &self.published) {
            lock(&node.activity.key_counts).apply(&mut facts, published, self.only_head(node));
        }
        Arc::new(facts)
    }

    /// This node's id on the cluster port, where commands without keys cover only the ranges that it heads. `None` on the client port.
    pub(super) fn only_head(&self, node: &Node) -> Option<NodeId> {
        (!self.forwards()).then_some(node.me.id)
    }

    /// The node's identity, with the mesh-wide settings in place of its own.
    fn identity(&self, node: &Node) -> Identity {
        let mut identity = (*node.identity).clone();
        identity
            .settings
            .extend(node.effective_settings().entries().into_iter().map(|(key, value)| (key.into(), value)));
        identity.settings.extend(node.script_limits().parameters().map(|(name, value)| (name.into(), value)));
        if let Some(published) = &self.published {
            let of_mesh = Settings::mesh_entries(&published.dictionary.settings).into_iter();
            identity.settings.extend(of_mesh.map(|(key, value)| (key.to_owned(), value)));
        }
        identity
    }

    pub(super) fn layout(&self, node: &Node) -> Layout {
        let layout = match &self.published {
            Some(published) => Layout::of(&published.dictionary, self.database()),
            None => {
                Layout::assumed(node.settings.mesh.ranges.into(), node.settings.databases.pin_zero, self.database())
            }
        };
        Layout { total: layout.total.max(self.ranges_in_use.into()), ..layout }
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

    /// Updates the list of ranges that this node heads, if the dictionary has changed.
    pub(super) fn count_headed(&mut self, node: &Node) {
        let Some(published) = &self.published else { return };
        let version = published.dictionary.version;
        if self.headed.0 != version {
            self.headed = (version, headed_ranges(published, node.me.id));
        }
    }

    /// Whether a script is expected to use only the keys of its range. Its earlier runs show that only if the client keeps keys together,
    /// in a pinned database or by a hash tag. Otherwise they may have stayed in their range by chance.
    pub(super) fn is_confined(&self, node: &Node, script: Args<'_>) -> bool {
        let has_tag = || Call::new(script).and_then(Call::first_key).is_some_and(|key| key.contains(&b'{'));
        !self.forwards()
            || node.scripts.confinement.is_confined(script) && (has_tag() || self.layout(node).map.is_pinned())
    }

    /// Whether a script may be sent together with later commands: the node knows it, and expects it to stay within its range.
    pub(super) fn knows_script(&self, node: &Node, call: Call<'_>) -> bool {
        let Some(published) = self.published.as_ref().filter(|_| self.is_confined(node, call.args)) else {
            return false;
        };
        let (scripts, name) = (&published.dictionary.scripts, call.args[1]);
        match ScriptKind::of(call.command) {
            Some(ScriptKind::Sha) => Sha::parse(name).is_some_and(|sha| scripts.scripts.contains_key(sha.as_str())),
            Some(ScriptKind::Function) => {
                scripts.function(&String::from_utf8_lossy(name).to_ascii_lowercase()).is_some()
            }
            Some(ScriptKind::Source) | None => true,
        }
    }

    /// What the routes of the connection's commands depend on.
    #[inline]
    pub(super) fn routing(&self, node: &Node) -> keyval_pipeline::Client {
        keyval_pipeline::Client {
            protocol: self.protocol(),
            replica_reads: self.accepts_replica_reads(),
            database: self.database(),
            forwards: self.forwards(),
            splits_reads: node.settings.client_multi_key == MultiKey::Split,
        }
    }

    /// The order of the connection's commands. Cluster clients order nothing across slots themselves.
    pub(super) fn ordering(&self, node: &Node) -> Ordering {
        match node.settings.client_ordering {
            keyval_settings::Ordering::Causal if self.forwards() => Ordering::Causal,
            keyval_settings::Ordering::Strict if self.forwards() => Ordering::Strict,
            _ => Ordering::Slot,
        }
    }
}
