//! Splits a batch of requests between the stores of a node, and carries their outcomes back to a router.

use actix::Message;
use keyval_messages::request::RangeRequest;

use crate::actors::state::node::Node;
use crate::actors::store::actor::StoreRequests;
use crate::actors::store::waiting::{Requester, Run};

/// Outcomes that one store sends to a router together, for requests of one batch.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Runs {
    /// The router's id for the batch.
    pub ticket: u64,
    /// Groups of consecutive outcomes, ordered by their position in the batch.
    pub runs: Vec<Run>,
}

/// Returns one batch for each worker that owns any of the requests' ranges.
pub fn split(requests: Vec<RangeRequest>, node: &Node, requester: &Requester) -> Vec<(usize, StoreRequests)> {
    let workers = node.workers;
    let worker_of = node.range_workers();
    let first = requests.first().map_or(0, |request| worker_of(request.range()));
    if workers == 1 || requests.iter().all(|request| worker_of(request.range()) == first) {
        return vec![(first, StoreRequests { requester: requester.clone(), requests, places: None })];
    }
    let mut parts: Vec<(Vec<RangeRequest>, Vec<u32>)> = (0..workers).map(|_| (Vec::new(), Vec::new())).collect();
    for (place, request) in requests.into_iter().enumerate() {
        let (requests, places) = &mut parts[worker_of(request.range())];
        requests.push(request);
        places.push(place as u32);
    }
    parts
        .into_iter()
        .enumerate()
        .filter(|(_, (requests, _))| !requests.is_empty())
        .map(|(store, (requests, places))| {
            (store, StoreRequests { requester: requester.clone(), requests, places: Some(places) })
        })
        .collect()
}
