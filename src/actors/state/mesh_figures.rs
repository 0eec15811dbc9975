//! Gathers what `INFO` reports: this node's figures, and on the client port those of the other nodes.
//!
//! Many clients send `INFO` when they connect, so the other nodes are asked at most ten times a
//! second. A node that does not answer keeps its last gauges for as long as it counts as up.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use keyval_dispatch::connection::Need;
use keyval_dispatch::figures::Figures;
use keyval_dispatch::statistics::CommandId;
use keyval_dispatch::view::NodeStats;
use keyval_messages::node::figures::{GetFigures, NodeFigures};
use keyval_types::NodeId;

use crate::actors::runtime::sync::lock;
use crate::actors::state::node::Node;
use crate::actors::state::{data_size, info};

const MAX_AGE: Duration = Duration::from_millis(100);

/// Shorter than the second that some clients give their handshake.
const CALL_TIMEOUT: Duration = Duration::from_millis(400);

/// This node's figures, around the statistics that a view has.
pub fn own(node: &Node, facts: NodeStats) -> Figures {
    let of_mesh = node.observed().and_then(|known| known.dictionary.config.max_memory);
    let expired_fields = node.sum(|stats| &stats.expired_fields);
    Figures {
        facts,
        totals: node.clients.totals(),
        size: Some(data_size::of(node)),
        max_memory: of_mesh.unwrap_or(node.settings.identity().max_memory),
        expired_fields: expired_fields.saturating_sub(node.server.expired_fields_at_reset.load(Relaxed)),
    }
}

/// Adds the other nodes' figures, as of the last survey.
pub fn add_peers(node: &Node, figures: &mut Figures) {
    let Some(published) = node.observed() else { return };
    let table_name = |name: &str| CommandId::named(name).map(CommandId::name);
    figures.add_peers(&lock(&node.server.peer_figures.last).peers, &published.dictionary, table_name);
}

/// Answers another node.
pub fn answer(node: &Node, GetFigures { with_commands, resets }: GetFigures) -> NodeFigures {
    if resets {
        info::reset_stats(node);
        reset_peers(node);
    }
    let mut facts = info::facts_since_reset(node, if with_commands { Need::Statistics } else { Need::Facts });
    if !with_commands {
        facts.unarchived_changes += node.sum(|stats| &stats.volatile_writes);
    }
    own(node, facts).to_message()
}

/// Whether the last survey will do.
pub fn is_fresh(node: &Node, with_commands: bool) -> bool {
    let survey = lock(&node.server.peer_figures.last);
    let is_recent = survey.ended.is_some_and(|ended| node.now().instant.since(ended) < MAX_AGE);
    is_recent && (survey.has_commands || !with_commands)
}

/// Asks the other nodes, unless the last survey will do.
pub async fn survey(node: &Node, request: GetFigures) {
    let _turn = node.server.peer_figures.surveying.lock().await;
    if !request.resets && is_fresh(node, request.with_commands) {
        return;
    }
    let up = node.serving_peers();
    let ask = |peer: NodeId| async move { (peer, node.call(peer, request, CALL_TIMEOUT).await) };
    let answers = join_all(up.iter().copied().map(ask)).await;
    if request.resets {
        return reset_peers(node);
    }
    let Some(published) = node.observed() else { return };
    let mut last = lock(&node.server.peer_figures.last);
    for (peer, answer) in answers {
        answer.into_iter().for_each(|figures| last.peers.record(peer, figures));
    }
    last.peers.set_up(up, &published.dictionary);
    last.ended = Some(node.now().instant);
    last.has_commands = request.with_commands;
}

fn reset_peers(node: &Node) {
    let mut last = lock(&node.server.peer_figures.last);
    last.peers.reset();
    last.ended = None;
}
