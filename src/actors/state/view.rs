//! Builds what a connection command sees of its node, for sessions and for scripts.

use std::sync::Arc;

use bytes::Bytes;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::compatibility::Compatibility;
use keyval_dictionary::spread::Spread;
use keyval_dispatch::connection::{self, CommandOutcome, Need};
use keyval_dispatch::view::{ConnectionState, Identity, View, headed_ranges};
use keyval_dispatch::{InfoRequest, Spec, info_from, sentinel};
use keyval_settings::{ReportScope, Settings};
use keyval_types::{NodeId, RangeId};

use crate::actors::runtime::sync::lock;
use crate::actors::state::clients::Endpoint;
use crate::actors::state::info;
use crate::actors::state::mesh_figures;
use crate::actors::state::node::Node;
use crate::actors::state::sentinel::discovery_state;
use keyval_dictionary::operations::READ_ONLY;

impl Node {
    /// Runs a connection command, with what the node knows beyond the view.
    ///
    /// `INFO` reports what was last heard of other nodes. The caller of a script has no `endpoint`, and gets this node's figures.
    pub fn run_command(
        &self,
        state: &mut ConnectionState,
        (view, endpoint): (&View, Option<Endpoint>),
        spec: &Spec,
        arguments: &[Bytes],
    ) -> CommandOutcome {
        if spec.name != "info" {
            return self.clients.run(state, view, spec, arguments);
        }
        let mut figures = mesh_figures::own(self, view.facts.as_deref().cloned().unwrap_or_default());
        if let Some(published) = &view.published {
            let ranges = self.ranges_in_info(published, endpoint.unwrap_or(Endpoint::Client), state, arguments);
            lock(&self.activity.key_counts).apply(&mut figures.facts, published, ranges.as_deref());
        }
        if endpoint.is_some_and(|endpoint| self.info_request(endpoint, state, arguments).needs_peers) {
            mesh_figures::add_peers(self, &mut figures);
        }
        info_from(state, view, arguments, &figures).into()
    }

    /// Whether `INFO` and `CONFIG RESETSTAT` cover the whole mesh.
    pub fn reports_on_mesh(&self, endpoint: Endpoint) -> bool {
        endpoint == Endpoint::Client && self.settings.client.info_scope == ReportScope::Mesh
    }

    pub fn info_request(&self, endpoint: Endpoint, state: &ConnectionState, arguments: &[Bytes]) -> InfoRequest {
        if self.reports_on_mesh(endpoint) { InfoRequest::of(state, arguments) } else { InfoRequest::default() }
    }

    /// The ranges whose keys an `INFO` counts. None for the whole mesh.
    pub fn ranges_in_info(
        &self,
        published: &Published,
        endpoint: Endpoint,
        state: &ConnectionState,
        arguments: &[Bytes],
    ) -> Option<Vec<RangeId>> {
        if self.reports_on_mesh(endpoint) && InfoRequest::of(state, arguments).is_for_node {
            return Some(headed_ranges(published, self.me.id));
        }
        let dictionary = &published.dictionary;
        (endpoint != Endpoint::Client)
            .then(|| dictionary.ranges_of_primary(primary_of(dictionary, self.me.id, endpoint)))
    }
}

/// The view for a command of the client with this id. `published` is the caller's snapshot of the mesh.
pub fn view_for(node: &Node, spec: &Spec, client: u64, endpoint: Endpoint, published: Option<&Arc<Published>>) -> View {
    let need = connection::need(spec);
    let facts_need = need.filter(|need| !matches!(need, Need::Clients | Need::Client));
    let mut me = if need == Some(Need::Settings) {
        Arc::new(identity(node, published))
    } else {
        node.settings.identity().clone()
    };
    if endpoint == Endpoint::Replica {
        let address = node.settings.replica_address(&node.me.addresses.cluster);
        Arc::make_mut(&mut me).addresses.cluster = address.expect("the node has opened its replica port");
    }
    View {
        me,
        published: if sentinel::is_discovery(spec) { discovery_state(node) } else { published.cloned() },
        door: endpoint.kind(),
        now: node.now(),
        clients: match need {
            Some(Need::Clients) => node.clients.list(..),
            Some(Need::Client) => node.clients.list(client..=client),
            _ => Vec::new(),
        },
        facts: facts_need.map(|need| Arc::new(info::facts_since_reset(node, need))),
    }
}

/// The node for whose slots an endpoint of node `me` answers.
pub fn primary_of(dictionary: &Dictionary, me: NodeId, endpoint: Endpoint) -> NodeId {
    match endpoint {
        Endpoint::Replica => dictionary.followed_by(me),
        Endpoint::Client | Endpoint::Cluster => me,
    }
}

/// The node's identity, with the mesh-wide settings in place of its own.
fn identity(node: &Node, published: Option<&Arc<Published>>) -> Identity {
    let mut identity = Identity::clone(node.settings.identity());
    identity.settings.extend(node.effective_settings().entries().into_iter().map(|(key, value)| (key.into(), value)));
    identity.settings.extend(node.script_limits().parameters().map(|(name, value)| (name.into(), value)));
    if let Some(published) = published {
        let of_mesh = Settings::mesh_entries(&published.dictionary.settings).into_iter();
        identity.settings.extend(of_mesh.map(|(key, value)| (key.to_owned(), value)));
        // The tools of 0.7.0 choose their defaults by it.
        identity.settings.insert(Compatibility::KEY.to_owned(), published.dictionary.compatibility().to_string());
        identity.settings.insert(READ_ONLY.to_owned(), published.dictionary.operations().is_read_only().to_string());
        identity.settings.insert(Spread::KEY.to_owned(), published.dictionary.spread().to_string());
    }
    identity
}
