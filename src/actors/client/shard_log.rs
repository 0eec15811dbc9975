//! `MESH LOG`: passes the requests of a continuous backup to the heads of all shards.
//!
//! A shard that has no head, or does not reply in time, is left out of the reply, so that it does not hold up the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::timeout;
use bytes::Bytes;
use futures_util::future::join_all;
use keyval_dictionary::Dictionary;
use keyval_dispatch::errors::joining;
use keyval_engine::commands::errors;
use keyval_messages::client::Reply;
use keyval_messages::shard_log::{Cursor, Cut, LogRequest, LogWrites, ShardPosition};
use keyval_store::cuts;
use keyval_types::ShardId;
use keyval_wire::codec;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::unbounded_channel;

use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::messages::Query;
use crate::actors::state::node::Node;

/// How long a head may take to reply, unless a large value is in transit.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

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
    let round = |holds: bool| {
        join_all(shards.iter().map(move |shard| ask::<ShardPosition>(node, *shard, LogRequest::Mark { holds })))
    };
    let wall_ms = node.now().wall_ms;
    let mut cut = if shards.len() > 1 {
        let first = round(true).await;
        cuts::combine(wall_ms, first, &round(false).await)
    } else {
        // Any position of a single log is one instant.
        let only = round(false).await;
        cuts::combine(wall_ms, only.clone(), &only)
    };
    cut.range_count = cut.range_count.max(dictionary.chains.len());
    cut
}

fn has_head(dictionary: &Dictionary, shard: ShardId) -> bool {
    dictionary.chain_of(shard).head().is_some_and(|head| !dictionary.is_dead(head.node, head.incarnation))
}

async fn ask<T: DeserializeOwned>(node: &Node, shard: ShardId, request: LogRequest) -> Option<T> {
    let (reply_to, mut answers) = unbounded_channel();
    let requests = vec![cuts::request_for(shard, &request)];
    // `deliver` ignores the mailbox capacity, but a backup sends one command at a time.
    deliver(&node.actors().queries, Query { client: NO_CLIENT, requests, reply_to });
    loop {
        match timeout(REPLY_TIMEOUT, answers.recv()).await {
            Ok(answers) => return cuts::decode(&answers?.pop()?.1),
            Err(_) if node.has_large_transfer() => {}
            Err(_) => return None,
        }
    }
}
