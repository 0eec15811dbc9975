//! Asks the heads for their key counts before an `INFO` that reports them (`commands::keyspace_census`).

use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use actix_rt::time::timeout;
use bytes::Bytes;
use keyval_control::availability::commander_lease_expired;
use keyval_control::dictionary::Dictionary;
use keyval_dispatch::keyspace_census::{self, reports_keyspace};
use keyval_dispatch::{Runs, Spec};
use keyval_messages::client::CommandArgsVec;
use keyval_messages::request::RangeRequest;
use tokio::sync::mpsc::unbounded_channel;

use super::Core;
use super::actor::Context;
use super::scripting::{Resume, Suspension};
use crate::actors::client::router::{Query, Router};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::sync::lock;
use crate::actors::state::node::Node;
use crate::actors::state::view::counted_head;
use keyval_dispatch::transaction::Transaction;

/// How long `INFO` waits for a head that is believed to be up.
const CENSUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether key counts must be fetched from the heads first: the command is an `INFO` that reports them, or an `EXEC` with such an
/// `INFO` queued, and has not waited for them yet.
pub(super) fn is_needed(core: &Core, transaction: &Transaction, spec: &Spec, arguments: &[Bytes]) -> bool {
    let reports = match spec.name {
        "exec" => transaction.commands().any(|(spec, arguments)| reports_keyspace(spec, arguments)),
        _ => reports_keyspace(spec, arguments) && !transaction.is_open(),
    };
    reports && !core.has_caught_up && core.connection.published.is_some()
}

/// Fetches the key counts from the heads once the earlier commands are answered, and then dispatches the command again.
pub(super) fn take(core: &mut Core, arguments: CommandArgsVec, context: &mut Context) {
    let Some(published) = core.connection.published.as_ref().filter(|_| core.pipeline.batch.is_done()) else {
        core.suspension = Suspension::AfterBatch(Box::new(arguments));
        return;
    };
    let is_lease_expired = commander_lease_expired(&core.node.health.leases.get(), core.node.now().instant);
    let head = counted_head(&core.node, core.connection.port, published);
    let requests = keyspace_census::requests(published, head, is_lease_expired, Runs::of(Some(&published.dictionary)));
    let census = census(core.node.clone(), core.router.clone(), core.client.id, published.dictionary.clone(), requests);
    let counted = async {
        let _ = timeout(CENSUS_TIMEOUT, census).await;
        Resume::CaughtUp(arguments)
    };
    core.suspend(counted, context);
}

async fn census(
    node: Arc<Node>,
    router: Addr<Router>,
    client: u64,
    dictionary: Arc<Dictionary>,
    requests: Vec<RangeRequest>,
) {
    let number = lock(&node.activity.key_counts).begin();
    let runs: Vec<_> = requests.iter().map(|request| (request.range(), request.following)).collect();
    let (reply_to, mut replies) = unbounded_channel();
    // `deliver` ignores the mailbox capacity, but a client waits for one such query at a time, and abandons at most one a second.
    deliver(&router, Query { client, requests, reply_to });
    while let Some(answers) = replies.recv().await {
        let mut counts = lock(&node.activity.key_counts);
        answers
            .iter()
            .for_each(|(place, reply)| counts.record_request(number, &dictionary, runs[*place as usize], reply));
    }
}
