//! Shares time series with the other nodes.
//!
//! The messages share a connection with heartbeats, so an answer has about 50 KiB at most, and a node
//! fetches one at a time.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_messages::node::timeseries::{GetBlocks, GetDetails, GetDigests, TimeseriesRequest};
use keyval_messages::node::{Notice, ServiceResponse};
use keyval_messages::ownership::MemberState;
use keyval_types::NodeId;
use serde_json::Value;
use tokio::sync::mpsc;

use super::{details, now_ms};
use crate::actors::runtime::sync::lock;
use crate::actors::state::node::Node;
use crate::actors::state::timeseries::{BlockKey, PointBatch, TimeseriesInput};

/// How long to wait for an answer, in case the other node is frozen or unreachable.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between two comparisons with a peer. It starts short after a start or a failure, and doubles.
const MIN_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(30);

const INBOX_CAPACITY: usize = 1024;
const DIGESTS_PER_ANSWER: usize = 500;
const BLOCKS_PER_ANSWER: usize = 4;

pub fn start(node: &Arc<Node>) {
    let (sender, inbox) = mpsc::channel(INBOX_CAPACITY);
    assert!(node.timeseries.inbox.set(sender).is_ok(), "a node enters a mesh once");
    actix_rt::spawn(serve(node.clone(), inbox));
    actix_rt::spawn(repair(node.clone()));
}

pub fn broadcast(node: &Node, batch: PointBatch) {
    for peer in peers(node) {
        let _ = node.send(peer, Notice::Samples(batch.clone()));
    }
}

/// The current figures of a node, which may be this one.
pub async fn details_of(node: &Node, target: NodeId) -> Result<Value, &'static str> {
    if target == node.me.id {
        return Ok(details::own(node));
    }
    let json = node.call(target, GetDetails, TIMEOUT).await.ok();
    json.and_then(|json| serde_json::from_str(&json).ok()).ok_or("the node does not answer")
}

/// The other nodes that answer.
fn peers(node: &Node) -> Vec<NodeId> {
    let Some(observed) = node.observed() else { return Vec::new() };
    let members = observed.dictionary.roster.values().filter(|member| member.standing != MemberState::Suspect);
    members.map(|member| member.node.id).filter(|id| *id != node.me.id).collect()
}

async fn serve(node: Arc<Node>, mut inbox: mpsc::Receiver<TimeseriesInput>) {
    while let Some(input) = inbox.recv().await {
        match input {
            TimeseriesInput::Samples(batch) => merge(&node, batch),
            TimeseriesInput::Request(caller, request) => node.respond(caller, answer(&node, request)),
        }
    }
}

fn answer(node: &Node, request: TimeseriesRequest) -> ServiceResponse {
    let store = &node.timeseries.store;
    match request {
        TimeseriesRequest::Digests(GetDigests { after }) => {
            ServiceResponse::Digests(lock(store).digests(after).take(DIGESTS_PER_ANSWER).collect())
        }
        TimeseriesRequest::Blocks(GetBlocks(keys)) => {
            ServiceResponse::Blocks(lock(store).export(&keys[..keys.len().min(BLOCKS_PER_ANSWER)]))
        }
        TimeseriesRequest::Details => ServiceResponse::Details(details::own(node).to_string()),
    }
}

/// Fetches what this node has missed while it was stopped or cut off, from each peer in turn.
async fn repair(node: Arc<Node>) {
    let (mut turn, mut pause) = (node.environment.seed() as usize, MIN_PAUSE);
    loop {
        sleep(pause).await; // polling interval
        turn = turn.wrapping_add(1);
        let peers = peers(&node);
        let is_done = !peers.is_empty() && pull(&node, peers[turn % peers.len()]).await.is_some();
        pause = if is_done { MAX_PAUSE.min(pause * 2) } else { MIN_PAUSE };
    }
}

/// Merges the blocks in which a peer differs. None if it stops answering.
async fn pull(node: &Node, peer: NodeId) -> Option<()> {
    let mut after = None;
    loop {
        let digests = node.call(peer, GetDigests { after }, TIMEOUT).await.ok()?;
        let keys = wanted(node, &digests);
        for keys in keys.chunks(BLOCKS_PER_ANSWER) {
            merge(node, node.call(peer, GetBlocks(keys.to_vec()), TIMEOUT).await.ok()?);
        }
        if digests.len() < DIGESTS_PER_ANSWER {
            return Some(());
        }
        after = digests.last().map(|(key, _)| *key);
    }
}

fn wanted(node: &Node, digests: &[(BlockKey, u64)]) -> Vec<BlockKey> {
    let (now_ms, store) = (now_ms(node), lock(&node.timeseries.store));
    digests.iter().filter(|(key, digest)| store.wants(now_ms, *key, *digest)).map(|(key, _)| *key).collect()
}

fn merge(node: &Node, batch: PointBatch) {
    let now_ms = now_ms(node);
    lock(&node.timeseries.store).merge(now_ms, batch);
}
