//! Builds what a connection command sees of its node, for sessions and for scripts.

use std::sync::Arc;

use bytes::Bytes;
use keyval_control::compatibility::Compatibility;
use keyval_control::election::Published;
use keyval_control::spread::Spread;
use keyval_dispatch::cluster::has_single_head;
use keyval_dispatch::connection::{self, CommandOutcome, Need};
use keyval_dispatch::view::{ConnectionState, Identity, NodeStats, PortKind, View};
use keyval_dispatch::{Spec, info_with_size, sentinel};
use keyval_settings::Settings;
use keyval_types::NodeId;

use crate::actors::runtime::sync::lock;
use crate::actors::state::data_size;
use crate::actors::state::info;
use crate::actors::state::node::Node;
use crate::actors::state::sentinel::discovery_state;
use keyval_control::operations::READ_ONLY;

impl Node {
    /// Runs a connection command, with what the node knows beyond the view.
    pub fn run_command(
        &self,
        state: &mut ConnectionState,
        view: &View,
        spec: &Spec,
        arguments: &[Bytes],
    ) -> CommandOutcome {
        match spec.name {
            "info" => info_with_size(state, view, arguments, self.clients.totals(), Some(&data_size::of(self))).into(),
            _ => self.clients.run(state, view, spec, arguments),
        }
    }
}

/// The view for a command of the client with this id. `published` is the caller's snapshot of the mesh.
pub fn view_for(node: &Node, spec: &Spec, client: u64, port: PortKind, published: Option<&Arc<Published>>) -> View {
    let need = connection::need(spec);
    let facts_need = need.filter(|need| !matches!(need, Need::Clients | Need::Client));
    View {
        me: if need == Some(Need::Settings) {
            Arc::new(identity(node, published))
        } else {
            node.settings.identity().clone()
        },
        published: if sentinel::is_discovery(spec) { discovery_state(node) } else { published.cloned() },
        door: port,
        now: node.now(),
        clients: match need {
            Some(Need::Clients) => node.clients.list(..),
            Some(Need::Client) => node.clients.list(client..=client),
            _ => Vec::new(),
        },
        facts: facts_need.map(|need| facts(node, need, port, published)),
    }
}

/// The node whose ranges `INFO` counts the keys of, as `DBSIZE` does. None for the whole mesh.
pub fn counted_head(node: &Node, port: PortKind, published: &Published) -> Option<NodeId> {
    (port == PortKind::Cluster && !has_single_head(&published.dictionary)).then_some(node.me.id)
}

fn facts(node: &Node, need: Need, port: PortKind, published: Option<&Arc<Published>>) -> Arc<NodeStats> {
    let mut facts = info::facts_since_reset(node, need);
    if let (Need::Statistics, Some(published)) = (need, published) {
        lock(&node.activity.key_counts).apply(&mut facts, published, counted_head(node, port, published));
    }
    Arc::new(facts)
}

/// The node's identity, with the mesh-wide settings in place of its own.
fn identity(node: &Node, published: Option<&Arc<Published>>) -> Identity {
    let mut identity = Identity::clone(node.settings.identity());
    identity.settings.extend(node.effective_settings().entries().into_iter().map(|(key, value)| (key.into(), value)));
    identity.settings.extend(node.script_limits().parameters().map(|(name, value)| (name.into(), value)));
    if let Some(published) = published {
        let of_mesh = Settings::mesh_entries(&published.dictionary.settings).into_iter();
        identity.settings.extend(of_mesh.map(|(key, value)| (key.to_owned(), value)));
        identity.settings.insert(Compatibility::KEY.to_owned(), Compatibility::of(&published.dictionary).to_string());
        identity.settings.insert(READ_ONLY.to_owned(), published.dictionary.operations().is_read_only().to_string());
        identity.settings.insert(Spread::KEY.to_owned(), published.dictionary.spread().to_string());
    }
    identity
}
