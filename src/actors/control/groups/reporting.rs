//! Collects this node's evidence and loads from its workers, and sends them to the commander.

use std::sync::Arc;

use actix_rt::time::{Instant, sleep_until};
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{Evidence, NodeLoad, PackedLoad};
use keyval_messages::node::load::GroupsStatus;
use keyval_messages::ownership::Role;
use tokio::sync::oneshot;

use super::{INTERVAL, exchange};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::sync::lock;
use crate::actors::state::data_size;
use crate::actors::state::messages::SampleGroups;
use crate::actors::state::node::Node;

/// Reports once a second.
pub async fn run(node: Arc<Node>) {
    let mut due = Instant::now();
    loop {
        due = (due + INTERVAL).max(Instant::now() + INTERVAL / 2);
        sleep_until(due).await; // polling interval
        let Some(published) = node.adopted() else { continue };
        let dictionary = &*published.dictionary;
        let (load, evidence) = measure(&node, dictionary, true).await;
        if let Some(commander) = published.commander {
            exchange::send_status(&node, commander, GroupsStatus { load, evidence: evidence.into() });
        }
    }
}

/// This node's load, and its evidence since that was last taken.
pub async fn measure(node: &Node, dictionary: &Dictionary, takes_evidence: bool) -> (NodeLoad, Evidence) {
    let limit = dictionary.config.max_memory.unwrap_or(node.settings.memory.max as u64);
    let mut load = NodeLoad {
        at: node.now().instant,
        memory_limit: if node.me.role == Role::Drone { limit } else { 0 },
        memory_used: node.sum(|stats| &stats.held),
        workers: node.workers,
        compression: data_size::compression(node),
        cluster_port_commands: node.activity.workers.iter().map(|worker| worker.cluster_port_commands()).sum(),
        ..NodeLoad::default()
    };
    let (mut evidence, mut samples) = (Evidence::default(), Vec::new());
    for router in &node.actors().group_samples {
        let (answer, sample) = oneshot::channel();
        // `deliver` ignores the mailbox capacity, but each caller waits for its samples.
        deliver(router, SampleGroups { takes_evidence, answer });
        samples.push(sample);
    }
    let mut ranges = Vec::new();
    for sample in samples {
        let Ok(sample) = sample.await else { continue };
        if dictionary.is_packed() {
            load.packed = load.packed.or(PackedLoad::of(&sample.loads, sample.cpu_us));
        }
        ranges.extend(sample.loads);
        load.forwarded.extend(sample.forwarded);
        load.moves.extend(sample.moves);
        load.scopes.extend(sample.scopes);
        evidence.merge(sample.evidence);
    }
    load.set_ranges(ranges, dictionary.sharded_ranges());
    lock(&node.groups.scope_usage).clone_from(&load.scopes);
    (load, evidence)
}
