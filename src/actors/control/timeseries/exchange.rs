//! The messages about time series. They travel as the JSON of a `MonitoringMessage::Report`, from feature level 9 on.
//!
//! They share a connection with heartbeats, so an answer has about 50 KiB at most, and a node fetches one at a time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use keyval_messages::monitoring::MonitoringMessage;
use keyval_messages::node::ServiceMessage;
use keyval_messages::ownership::MemberState;
use keyval_types::{FeatureLevel, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use super::{details, now_ms};
use crate::actors::runtime::sync::lock;
use crate::actors::state::node::Node;
use crate::actors::state::timeseries::{Batch, BlockKey, TIMESERIES_MESSAGE_ID};

/// How long to wait for an answer, in case the other node is frozen or unreachable.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between two comparisons with a peer. It starts short after a start or a failure, and doubles.
const MIN_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(30);

const INBOX_CAPACITY: usize = 1024;
const DIGESTS_PER_ANSWER: usize = 500;
const BLOCKS_PER_ANSWER: usize = 4;

#[derive(Serialize, Deserialize)]
enum Message {
    /// The sender's newest points.
    Sampled(Batch),
    /// The answer is an ordinary report with this id.
    Ask { id: u64, question: Question },
}

#[derive(Serialize, Deserialize)]
enum Question {
    /// For the next keys and digests of the node's blocks.
    Digests { after: Option<BlockKey> },
    /// For a `Batch` with the points of these blocks.
    Blocks(Vec<BlockKey>),
    /// For the node's current figures.
    Details,
}

pub fn start(node: &Arc<Node>) {
    let (sender, inbox) = mpsc::channel(INBOX_CAPACITY);
    assert!(node.timeseries.inbox.set(sender).is_ok(), "a node enters a mesh once");
    actix_rt::spawn(serve(node.clone(), inbox));
    actix_rt::spawn(repair(node.clone()));
}

/// Whether the mesh's feature level lets nodes exchange their series. Until then, each has only its own.
pub fn is_shared(node: &Node) -> bool {
    node.published().is_some_and(|published| published.dictionary.feature_level() >= FeatureLevel::KEY_GROUPS)
}

pub fn broadcast(node: &Node, batch: Batch) {
    let json = encode(&Message::Sampled(batch));
    for peer in peers(node) {
        send(node, peer, TIMESERIES_MESSAGE_ID, json.clone());
    }
}

/// The current figures of a node, which may be this one.
pub async fn details_of(node: &Node, target: NodeId) -> Result<Value, &'static str> {
    if target == node.me.id {
        return Ok(details::own(node));
    }
    if !is_shared(node) {
        return Err("the figures of another node are available once all nodes are upgraded");
    }
    ask(node, target, Question::Details).await.ok_or("the node does not answer")
}

/// The other nodes that answer, and that understand these messages.
fn peers(node: &Node) -> Vec<NodeId> {
    let Some(observed) = node.observed().filter(|_| is_shared(node)) else { return Vec::new() };
    let members = observed.dictionary.roster.values().filter(|member| member.standing != MemberState::Suspect);
    members.map(|member| member.node.id).filter(|id| *id != node.me.id).collect()
}

async fn serve(node: Arc<Node>, mut inbox: mpsc::Receiver<(NodeId, String)>) {
    while let Some((from, json)) = inbox.recv().await {
        match serde_json::from_str::<Message>(&json) {
            Ok(Message::Sampled(batch)) => merge(&node, batch),
            Ok(Message::Ask { id, question }) => _ = send(&node, from, id, answer(&node, question)),
            Err(error) => tracing::debug!(%from, %error, "ignored a message about time series"),
        }
    }
}

fn answer(node: &Node, question: Question) -> String {
    let store = &node.timeseries.store;
    match question {
        Question::Digests { after } => encode(&Vec::from_iter(lock(store).digests(after).take(DIGESTS_PER_ANSWER))),
        Question::Blocks(keys) => encode(&lock(store).export(&keys[..keys.len().min(BLOCKS_PER_ANSWER)])),
        Question::Details => encode(&details::own(node)),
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
        let digests: Vec<(BlockKey, u64)> = ask(node, peer, Question::Digests { after }).await?;
        let keys = wanted(node, &digests);
        for keys in keys.chunks(BLOCKS_PER_ANSWER) {
            merge(node, ask(node, peer, Question::Blocks(keys.to_vec())).await?);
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

fn merge(node: &Node, batch: Batch) {
    let now_ms = now_ms(node);
    lock(&node.timeseries.store).merge(now_ms, batch);
}

/// A node's answer, if it arrives in time.
async fn ask<T: DeserializeOwned>(node: &Node, to: NodeId, question: Question) -> Option<T> {
    let (id, (reply, answer)) = (node.server.last_task_id.fetch_add(1, Ordering::Relaxed), oneshot::channel());
    lock(&node.server.reports).insert((to, id), reply);
    let _pending = Pending { node, key: (to, id) };
    if !send(node, to, TIMESERIES_MESSAGE_ID, encode(&Message::Ask { id, question })) {
        return None;
    }
    let json: String = timeout(TIMEOUT, answer).await.ok()?.ok()?;
    serde_json::from_str(&json).ok()
}

/// Forgets a question when it is dropped, because a console request may be cancelled while it waits.
struct Pending<'a> {
    node: &'a Node,
    key: (NodeId, u64),
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        lock(&self.node.server.reports).remove(&self.key);
    }
}

/// Returns whether the message was queued.
fn send(node: &Node, to: NodeId, id: u64, json: String) -> bool {
    node.send(to, ServiceMessage::Monitoring(MonitoringMessage::Report { id, json })).is_ok()
}

fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("plain data always has an encoding")
}
