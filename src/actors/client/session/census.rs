//! Asks the other nodes for what an `INFO` reports of them: the heads for their key counts (`keyspace_census`), and all for their figures.

use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use actix_rt::time::timeout;
use bytes::Bytes;
use futures_util::future::{OptionFuture, join};
use keyval_control::availability::commander_lease_expired;
use keyval_dictionary::Dictionary;
use keyval_dispatch::keyspace_census::{self, reports_keyspace};
use keyval_dispatch::{Runs, Spec};
use keyval_messages::client::CommandArgsVec;
use keyval_messages::node::figures::GetFigures;
use keyval_messages::request::RangeRequest;
use keyval_types::RangeId;
use tokio::sync::mpsc::unbounded_channel;

use super::Core;
use super::actor::Context;
use super::scripting::{Resume, Suspension};
use crate::actors::client::router::{Query, Router};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::sync::lock;
use crate::actors::state::mesh_figures;
use crate::actors::state::node::Node;
use keyval_dispatch::transaction::Transaction;

/// How long `INFO` waits for a head that is believed to be up.
const CENSUS_TIMEOUT: Duration = Duration::from_secs(1);

/// What the `INFO` commands of a command or transaction need from other nodes.
#[derive(Default)]
pub(super) struct Needs {
    /// Present for key counts: the ranges that are counted, or None for the whole mesh.
    key_counts: Option<Option<Vec<RangeId>>>,
    figures: Option<GetFigures>,
}

impl Needs {
    /// None unless the command is an `INFO`, or an `EXEC` with one queued, that has yet to wait for other nodes.
    pub fn of(core: &Core, transaction: &Transaction, spec: &Spec, arguments: &[Bytes]) -> Option<Self> {
        if !matches!(spec.name, "info" | "exec") || core.has_caught_up {
            return None;
        }
        let mut needs = Self::default();
        if spec.name == "exec" {
            transaction.commands().for_each(|(spec, arguments)| needs.add(core, spec, arguments));
        } else if !transaction.is_open() {
            needs.add(core, spec, arguments);
        }
        (needs.key_counts.is_some() || needs.figures.is_some()).then_some(needs)
    }

    fn add(&mut self, Core { node, connection, .. }: &Core, spec: &Spec, arguments: &[Bytes]) {
        let Some(published) = connection.published.as_ref().filter(|_| spec.name == "info") else { return };
        if reports_keyspace(spec, arguments) {
            let ranges = node.ranges_in_info(published, connection.endpoint, &connection.state, arguments);
            self.key_counts =
                Some(if self.key_counts.as_ref().is_none_or(|earlier| *earlier == ranges) { ranges } else { None });
        }
        let request = node.info_request(connection.endpoint, &connection.state, arguments);
        if request.needs_peers && !mesh_figures::is_fresh(node, request.needs_commands) {
            self.figures.get_or_insert_default().with_commands |= request.needs_commands;
        }
    }
}

/// Fetches what is needed once the earlier commands are answered, and then dispatches the command again.
pub(super) fn take(core: &mut Core, needs: Needs, arguments: CommandArgsVec, context: &mut Context) {
    let Some(published) = core.connection.published.as_ref().filter(|_| core.pipeline.batch.is_done()) else {
        core.suspension = Suspension::AfterBatch(Box::new(arguments));
        return;
    };
    let node = core.node.clone();
    let census = needs.key_counts.map(|ranges| {
        let is_lease_expired = commander_lease_expired(&node.health.leases.get(), node.now().instant);
        let requests = keyspace_census::requests(
            published,
            ranges.as_deref(),
            is_lease_expired,
            Runs::of(Some(&published.dictionary)),
        );
        census(node.clone(), core.router.clone(), core.client.id, published.dictionary.clone(), requests)
    });
    let gathered = async move {
        let survey = needs.figures.map(|request| mesh_figures::survey(&node, request));
        let _ = timeout(CENSUS_TIMEOUT, join(OptionFuture::from(census), OptionFuture::from(survey))).await;
        Resume::CaughtUp(arguments)
    };
    core.suspend(gathered, context);
}

async fn census(
    node: Arc<Node>,
    router: Addr<Router>,
    client: u64,
    dictionary: Arc<Dictionary>,
    requests: Vec<RangeRequest>,
) {
    if requests.is_empty() {
        return;
    }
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
