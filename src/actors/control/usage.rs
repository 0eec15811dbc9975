//! Collects the prefixes and the traffic of all nodes, for `MESH PREFIXES` and `MESH LOAD`.
//!
//! The growth of a prefix is measured against a sample of the whole mesh, because one node's part
//! changes whenever a range moves. The commander takes the samples, and so does a node that is asked.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_acl::User;
use keyval_dispatch::mesh::usage::{self, Answers};
use keyval_messages::client::Reply;
use keyval_messages::node::usage::{GetPrefixes, GetTraffic, NodePrefixes, PrefixSample, Traffic, UsageRequest};
use keyval_messages::node::{Call, ServiceResponse};
use keyval_types::NodeId;
use tokio::sync::mpsc;

use super::reports::{TIMEOUT, ask_all};
use crate::actors::runtime::sync::lock;
use crate::actors::state::activity::{self, PREFIX_SAMPLE_INTERVAL};
use crate::actors::state::node::Node;
use crate::actors::store::key_scan;

const MAX_WAITING_REQUESTS: usize = 64;

/// The commander pauses at least this many times as long as its last sample took.
const PAUSE_FACTOR: u32 = 200;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Answers the requests of other nodes.
pub async fn serve(node: Arc<Node>) {
    let (sender, mut requests) = mpsc::channel(MAX_WAITING_REQUESTS);
    let _ = node.activity.usage_requests.set(sender);
    while let Some((caller, request)) = requests.recv().await {
        match request {
            UsageRequest::Traffic => node.respond(caller, ServiceResponse::Traffic(activity::traffic(&node))),
            UsageRequest::Prefixes(request) => {
                let node = node.clone();
                actix_rt::spawn(async move {
                    node.respond(caller, ServiceResponse::Prefixes(own_prefixes(&node, request).await));
                });
            }
        }
    }
}

/// Samples the mesh's prefixes while this node is the commander.
pub async fn sample_prefixes(node: Arc<Node>) {
    let mut pause = PREFIX_SAMPLE_INTERVAL;
    loop {
        sleep(pause).await; // deliberate delay: pacing
        let began = node.now().instant;
        let mut rescan = true;
        while node.is_commander() && usage::is_scanning(&collect_prefixes(&node, GetPrefixes { rescan }).await) {
            rescan = false;
            sleep(POLL_INTERVAL).await; // polling interval
        }
        pause = PREFIX_SAMPLE_INTERVAL.max(node.now().instant.since(began) * PAUSE_FACTOR);
    }
}

pub async fn prefixes(node: Arc<Node>, user: User, count: u16, rescan: bool) -> Reply {
    usage::prefixes_reply(&collect_prefixes(&node, GetPrefixes { rescan }).await, &user, count.into())
}

pub async fn load(node: Arc<Node>, count: u16) -> Reply {
    let traffic_of = async |node: Arc<Node>, target: NodeId| -> Result<Traffic, String> {
        if target == node.me.id { Ok(activity::traffic(&node)) } else { call(&node, target, GetTraffic).await }
    };
    usage::load_reply(&ask_all(&node, |target| traffic_of(node.clone(), target)).await, count.into())
}

/// Asks every node, and keeps the sum as a sample if it covers every range.
async fn collect_prefixes(node: &Arc<Node>, request: GetPrefixes) -> Answers<NodePrefixes> {
    let answers = ask_all(node, |target| prefixes_of(node.clone(), target, request)).await;
    let ranges: u32 = answers.iter().flat_map(|(_, answer)| answer).map(|answer| answer.ranges).sum();
    let is_whole = node.published().is_some_and(|published| {
        ranges as usize == published.dictionary.chains.iter().filter(|chain| chain.head().is_some()).count()
    });
    if is_whole && !usage::is_scanning(&answers) {
        let sample = PrefixSample { at_ms: node.now().wall_ms, prefixes: usage::merge_prefixes(&answers) };
        lock(&node.activity.prefix_history).offer(sample);
    }
    answers
}

async fn prefixes_of(node: Arc<Node>, target: NodeId, request: GetPrefixes) -> Result<NodePrefixes, String> {
    if target == node.me.id { Ok(own_prefixes(&node, request).await) } else { call(&node, target, request).await }
}

async fn own_prefixes(node: &Arc<Node>, GetPrefixes { rescan }: GetPrefixes) -> NodePrefixes {
    let (findings, scanning) = key_scan::findings(node, rescan).await;
    let earlier = lock(&node.activity.prefix_history).oldest(node.now().wall_ms);
    NodePrefixes { prefixes: findings.prefixes.clone(), ranges: findings.ranges, scanning, earlier }
}

async fn call<C: Call>(node: &Node, target: NodeId, call: C) -> Result<C::Response, String> {
    node.call(target, call, TIMEOUT).await.map_err(|error| error.to_string())
}
