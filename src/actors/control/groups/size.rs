//! Estimates the size of a group before it exists, and measures single keys, through this node's
//! router.

use std::time::Duration;

use actix_rt::time::timeout;
use bytes::Bytes;
use futures_util::future::join_all;
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{KeySize, NodeLoad, show_bytes};
use keyval_engine::commands::groups::Pattern;
use keyval_messages::client::Reply;
use keyval_messages::node::load::GetLoad;
use keyval_messages::request::RangeRequest;
use keyval_store::group_size::{SizeEstimate, measured_bytes, measurement};
use keyval_types::Database;
use tokio::sync::mpsc::unbounded_channel;

use super::exchange;
use crate::actors::runtime::mailbox::offer;
use crate::actors::state::messages::Query;
use crate::actors::state::node::Node;

/// How long one round of an estimate may take.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The id under which the router orders these requests. No client gets it.
const CLIENT: u64 = 1 << 48;

/// Refuses a group, or all of database 0, if its keys exceed the memory limit of every drone. What cannot be measured is allowed.
pub async fn check_fit(node: &Node, patterns: &[Pattern]) -> Result<(), String> {
    let published = node.published().ok_or("this node belongs to no mesh yet")?;
    let dictionary = &*published.dictionary;
    if dictionary.settings.pin_zero {
        return Ok(());
    }
    let drones = dictionary.drones().filter(|drone| drone.serves());
    let asked = drones.map(|drone| exchange::call(node, drone.node.id, GetLoad));
    let Some(loads) = join_all(asked).await.into_iter().collect::<Option<Vec<NodeLoad>>>() else { return Ok(()) };
    let limits = loads.iter().map(|load| if load.memory_limit == 0 { u64::MAX } else { load.memory_limit });
    let Some(limit) = limits.max().filter(|limit| *limit < u64::MAX) else { return Ok(()) };
    let bytes = match patterns.contains(&Pattern::All) {
        true => database_zero_bytes(dictionary, &loads),
        false => estimate(node, patterns, &[]).await.iter().flatten().map(|size| size.bytes).sum::<f64>() as u64,
    };
    if bytes <= limit {
        return Ok(());
    }
    Err(format!(
        "the keys take about {} and cannot fit on any drone, because the largest memory.max is {}; \
         raise that limit, or choose fewer keys",
        show_bytes(bytes),
        show_bytes(limit)
    ))
}

fn database_zero_bytes(dictionary: &Dictionary, loads: &[NodeLoad]) -> u64 {
    let ranges = loads.iter().flat_map(|load| &load.ranges);
    let unsharded = ranges.filter(|load| dictionary.database_of(load.range) == Database::ZERO).map(|load| load.bytes);
    loads.iter().map(|load| load.sharded.bytes).chain(unsharded).fold(0, u64::saturating_add)
}

/// A sample of the keys that match these patterns and are in no group. None if a head does not
/// answer, or the groups change meanwhile.
pub async fn estimate(node: &Node, patterns: &[Pattern], examples: &[Bytes]) -> Option<Vec<KeySize>> {
    let published = node.adopted()?;
    let dictionary = &*published.dictionary;
    let mut estimate = SizeEstimate::new(dictionary.locator(Database::ZERO), patterns, examples);
    let pages = query(node, estimate.scans(dictionary.groups().version())).await?;
    let sizes = query(node, estimate.measurements(&pages)?).await?;
    estimate.sizes(&sizes)
}

/// The memory of each key. One that cannot be read counts as empty, as when it cannot move to a
/// full node. None if a head does not answer.
pub async fn measure(node: &Node, dictionary: &Dictionary, keys: Vec<Bytes>) -> Option<Vec<(Bytes, u64)>> {
    let locator = dictionary.locator(Database::ZERO);
    let replies = query(node, keys.iter().map(|key| measurement(locator, key)).collect()).await?;
    Some(keys.into_iter().zip(replies.iter().map(|reply| measured_bytes(reply).unwrap_or(0))).collect())
}

/// The replies in the order of the requests.
async fn query(node: &Node, requests: Vec<RangeRequest>) -> Option<Vec<Reply>> {
    let (count, (reply_to, mut answers)) = (requests.len(), unbounded_channel());
    if !offer(&node.actors().queries, Query { client: CLIENT, requests, reply_to }) {
        return None;
    }
    let mut replies: Vec<(u32, Reply)> = Vec::new();
    let all = async {
        while let Some(some) = answers.recv().await {
            replies.extend(some);
        }
    };
    timeout(TIMEOUT, all).await.ok()?;
    replies.sort_by_key(|(place, _)| *place);
    (replies.len() == count).then(|| replies.into_iter().map(|(_, reply)| reply).collect())
}
