//! `MESH LOG`: passes the requests of a continuous backup or a mirror to the heads of all shards.
//!
//! A shard that has no head, or does not reply in time, is left out of the reply, so that it does not hold up the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use keyval_dictionary::Dictionary;
use keyval_dispatch::errors::joining;
use keyval_engine::commands::errors;
use keyval_engine::keyspace::updates;
use keyval_messages::client::Reply;
use keyval_messages::follow::range_name;
use keyval_messages::request::RangeRequest;
use keyval_messages::shard_log::{Cursor, Cut, KeysAtCut, KeysRequest, LogRequest, LogWrites, ShardPosition};
use keyval_store::cuts;
use keyval_types::{FeatureLevel, RangeId, ShardId};
use keyval_wire::codec;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::unbounded_channel;

use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::messages::Query;
use crate::actors::state::node::Node;

/// How long a head may take to reply, unless a large value is in transit.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the prepared transactions may take to end before a mirror's cut, and how often the heads are asked.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(1);

/// The id of the client on whose behalf the requests are routed. No connection has it.
const NO_CLIENT: u64 = (1 << 48) + 1;

/// Runs `MESH LOG` with the arguments after its name.
pub async fn run(node: Arc<Node>, arguments: Vec<Bytes>) -> Reply {
    let Some(published) = node.published() else { return joining() };
    let dictionary = &*published.dictionary;
    match &arguments[..] {
        [action] if action.eq_ignore_ascii_case(b"cut") => Reply::bulk(codec::encode(&cut(&node, dictionary).await)),
        [action, cursors] if action.eq_ignore_ascii_case(b"read") => match codec::decode(cursors) {
            Ok(cursors) => Reply::bulk(codec::encode(&read(&node, dictionary, cursors).await)),
            Err(_) => errors::syntax(),
        },
        [action, _]
            if action.eq_ignore_ascii_case(b"keys") && dictionary.feature_level() < FeatureLevel::MIRROR_CUTS =>
        {
            Reply::error("ERR MESH LOG KEYS needs feature level 14; upgrade all nodes")
        }
        [action, requests] if action.eq_ignore_ascii_case(b"keys") => match codec::decode(requests) {
            Ok(requests) => Reply::bulk(codec::encode(&keys_at_cut(&node, dictionary, requests).await)),
            Err(_) => errors::syntax(),
        },
        _ => errors::syntax(),
    }
}

async fn read(node: &Node, dictionary: &Dictionary, cursors: Vec<Cursor>) -> LogWrites {
    let mut by_shard: BTreeMap<ShardId, Vec<Cursor>> = BTreeMap::new();
    for cursor in cursors.into_iter().filter(|cursor| usize::from(cursor.range.0) < dictionary.chains.len()) {
        by_shard.entry(dictionary.shard_of(cursor.range)).or_default().push(cursor);
    }
    by_shard.retain(|shard, _| has_head(dictionary, *shard));
    let asked = by_shard.into_iter().map(|(shard, cursors)| ask(node, shard, LogRequest::Read(cursors)));
    let mut all = LogWrites { range_count: dictionary.chains.len(), ..LogWrites::default() };
    join_all(asked).await.into_iter().flatten().for_each(|writes| all.extend(writes));
    all
}

async fn cut(node: &Node, dictionary: &Dictionary) -> Cut {
    let shards: Vec<ShardId> =
        dictionary.shard_chains().map(|(id, _)| id).filter(|id| has_head(dictionary, *id)).collect();
    let wall_ms = node.now().wall_ms;
    let mut cut = if shards.len() > 1 {
        let first = mark(node, &shards, true).await;
        cuts::combine(wall_ms, first, &mark(node, &shards, false).await)
    } else {
        // Any position of a single log is one instant.
        let only = mark(node, &shards, false).await;
        cuts::combine(wall_ms, only.clone(), &only)
    };
    cut.range_count = cut.range_count.max(dictionary.chains.len());
    cut
}

/// Takes a cut without intents, and reads the changed keys between its two rounds (guard L5 in docs/internals/protocol.md).
async fn keys_at_cut(node: &Node, dictionary: &Dictionary, requests: Vec<KeysRequest>) -> KeysAtCut {
    let shards: Vec<ShardId> = dictionary.shard_chains().map(|(id, _)| id).collect();
    let mut result = KeysAtCut::default();
    if !shards.iter().all(|shard| has_head(dictionary, *shard)) {
        return result;
    }
    let began = node.now();
    let elapsed = || node.now().instant.since(began.instant);
    let mut is_drained = drain(node, &shards).await;
    while !is_drained && elapsed() < DRAIN_TIMEOUT {
        sleep(DRAIN_POLL).await; // polling interval
        is_drained = drain(node, &shards).await;
    }
    let mut first = Vec::new();
    if is_drained {
        first = mark(node, &shards, true).await;
        let stamps = first.iter().flatten().flat_map(|position| &position.stamps);
        let changed = stamps.filter_map(|(range, stamp)| {
            let request = requests.get(usize::from(range.0)).filter(|request| request.applied != *stamp)?;
            Some((*range, request.request.clone()))
        });
        (result.responses, is_drained) = join(read_keys(node, changed.collect()), drain(node, &shards)).await;
    }
    let mut cut = cuts::combine(began.wall_ms, first, &mark(node, &shards, false).await);
    cut.stamps.sort_unstable();
    if is_drained && cut.stamps.iter().map(|(range, _)| usize::from(range.0)).eq(0..cut.range_count) {
        result.stamps = cut.stamps.into_iter().map(|(_, stamp)| stamp).collect();
    }
    result.duration_us = elapsed().as_micros() as u64;
    result
}

/// One round of a cut.
async fn mark(node: &Node, shards: &[ShardId], holds: bool) -> Vec<Option<ShardPosition>> {
    join_all(shards.iter().map(|shard| ask(node, *shard, LogRequest::Mark { holds }))).await
}

/// Has the heads refuse prepares. Returns whether none has an intent.
async fn drain(node: &Node, shards: &[ShardId]) -> bool {
    let replies = join_all(shards.iter().map(|shard| ask(node, *shard, LogRequest::Drain))).await;
    replies.into_iter().all(|is_drained| is_drained == Some(true))
}

/// The replies of the ranges that answer a mirror's requests in time.
async fn read_keys(node: &Node, requests: Vec<(RangeId, Bytes)>) -> Vec<(RangeId, Bytes)> {
    let follow = |(range, request): &(RangeId, Bytes)| {
        let words = vec!["MESH".into(), "FOLLOW".into(), range_name(*range), updates::OPTION.into(), request.clone()];
        RangeRequest::command(*range, words.into(), false)
    };
    let replies = query(node, requests.iter().map(follow).collect()).await;
    let response = |(index, reply): (u32, Reply)| match reply {
        Reply::Bulk(response) => Some((requests[index as usize].0, response)),
        _ => None,
    };
    replies.into_iter().filter_map(response).collect()
}

fn has_head(dictionary: &Dictionary, shard: ShardId) -> bool {
    dictionary.chain_of(shard).head().is_some_and(|head| !dictionary.is_dead(head.node, head.incarnation))
}

async fn ask<T: DeserializeOwned>(node: &Node, shard: ShardId, request: LogRequest) -> Option<T> {
    cuts::decode(&query(node, vec![cuts::request_for(shard, &request)]).await.pop()?.1)
}

/// The replies that arrive in time, each with the index of its request.
async fn query(node: &Node, requests: Vec<RangeRequest>) -> Vec<(u32, Reply)> {
    let count = requests.len();
    let mut replies = Vec::with_capacity(count);
    if count == 0 {
        return replies;
    }
    let (reply_to, mut answers) = unbounded_channel();
    // `deliver` ignores the mailbox capacity, but a backup or a mirror sends one command at a time.
    deliver(&node.actors().queries, Query { client: NO_CLIENT, requests, reply_to });
    while replies.len() < count {
        match timeout(REPLY_TIMEOUT, answers.recv()).await {
            Ok(Some(answers)) => replies.extend(answers),
            Err(_) if node.has_large_transfer() => {}
            Ok(None) | Err(_) => break,
        }
    }
    replies
}
