//! Measures the load of the active workers once a second, and carries out what
//! `keyval_control::workers` decides from it.

use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use actix_rt::time::sleep;
use keyval_control::ownership;
use keyval_control::workers::{ConnectionPlan, ShardDemand, ShardWorkers, WorkerLoad};
use tokio::sync::oneshot;

use crate::actors::client::gateway::{Gateway, MeasureLoad};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::node::Node;

const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Runs for the life of the node, unless the active workers cannot change.
pub(super) async fn run(node: Arc<Node>, gateways: Vec<Addr<Gateway>>) {
    let Some(threshold) = node.active_workers.threshold().filter(|_| node.workers > 1) else { return };
    let mut plan = ConnectionPlan::on_first(node.workers);
    let mut demand = ShardDemand::default();
    loop {
        sleep(REVIEW_INTERVAL).await; // polling interval
        let Some(loads) = measure(&node, &gateways).await else { return };
        let before = node.active_workers.with_connections();
        if plan.review(&loads, threshold) {
            node.adopt_connection_plan(&plan);
        }
        let workers = node.active_workers.with_connections();
        if workers != before {
            tracing::info!(workers, "changed the number of workers for client connections");
        }
        let current = node.published().and_then(|published| ShardWorkers::of(&published.dictionary, node.me.id));
        if let Some(workers) = demand.review(current, &loads, threshold) {
            tracing::info!(workers, "asking for another number of workers for shards");
            deliver(&node.actors().ownership, ownership::Input::WantWorkers(workers));
        }
    }
}

/// The load of every worker. The inactive ones are not woken for it. None once the client ports are closed.
async fn measure(node: &Node, gateways: &[Addr<Gateway>]) -> Option<Vec<WorkerLoad>> {
    let mut answers = Vec::new();
    for gateway in &gateways[..node.workers_in_use()] {
        let (sender, receiver) = oneshot::channel();
        deliver(gateway, MeasureLoad(sender));
        answers.push(receiver);
    }
    let mut loads = vec![WorkerLoad::default(); node.workers];
    for (load, answer) in loads.iter_mut().zip(answers) {
        *load = answer.await.ok()?;
    }
    Some(loads)
}
