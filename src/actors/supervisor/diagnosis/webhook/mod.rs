//! Posts the start and the end of each incident to `alerts.webhook`.
//!
//! Every node follows the incidents, and the commander posts them. It records in the dictionary what
//! it has posted, so the next commander sends the rest. While there is no commander for long, every
//! node posts.

mod body;
mod outbox;

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use keyval_dictionary::Published;
use keyval_messages::node::MeshOrder;
use keyval_messages::node::report::{Deliveries, Report};
use keyval_settings::WebhookFormat;
use keyval_types::Instant;
use serde_json::Value;
use tokio::sync::mpsc;

use self::body::Sender;
use self::outbox::{OUTAGE, Outbox, Post};
use super::incidents;
use crate::actors::client::admin::send_order;
use crate::actors::state::node::Node;
use crate::io::webhook::{self, PostError};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A longer `Retry-After` counts as this long, so that the posts that wait do not expire.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(1800);

/// After this time without a commander, every node posts.
const HANDOVER_TIME: Duration = Duration::from_secs(5);

/// Unless the mesh has receipts, what happened this long before the process started was an earlier one's to post.
const BACKLOG_MS: u64 = 10_000;

/// The most tests that wait for their turn.
const MAX_WAITING_TESTS: usize = 4;

pub(super) async fn run(node: Arc<Node>) {
    if !node.settings.alerts.webhook.is_set() {
        return discard_deliveries(node).await;
    }
    let (sender, mut tests) = mpsc::channel(MAX_WAITING_TESTS);
    assert!(node.webhook_tests.set(sender).is_ok(), "the task starts once");
    let mut poster = Poster::new(node.clone());
    while !node.is_closing() {
        let test = timeout(POLL_INTERVAL, tests.recv()).await.ok().flatten();
        let Some(published) = node.observed() else { continue };
        poster.follow(&published);
        match test {
            Some(answer) => {
                let body = body::of_test(node.settings.alerts.format, &poster.sender());
                let result = poster.send(&body).await;
                let _ = answer.send(result.map_err(|error| error.to_string()));
                poster.record().await;
            }
            None => poster.step(&published).await,
        }
    }
}

/// Removes the record of a webhook that is no longer set, so that status does not show its last failure.
async fn discard_deliveries(node: Arc<Node>) {
    while !node.is_closing() {
        sleep(RETRY_PAUSE).await; // polling interval
        if node.published().is_some_and(|it| it.commanding && it.dictionary.operations().deliveries().is_some()) {
            send_order(node.clone(), MeshOrder::Report(Box::new(Report::Deliveries(None)))).await;
        }
    }
}

struct Poster {
    node: Arc<Node>,
    outbox: Outbox,
    /// Why the last post failed.
    failure: Option<String>,
    /// The Unix time that the receiver has named with `Retry-After`.
    retry_after_ms: Option<u64>,
    failed_at: Option<Instant>,
    commander_seen_at: Instant,
    /// The dictionary's record at the previous step.
    recorded: Option<Deliveries>,
}

impl Poster {
    fn new(node: Arc<Node>) -> Self {
        let now = node.now();
        let is_for_alertmanager = node.settings.alerts.format == WebhookFormat::Alertmanager;
        Self {
            node,
            outbox: Outbox::new(is_for_alertmanager, now.wall_ms.saturating_sub(BACKLOG_MS)),
            failure: None,
            retry_after_ms: None,
            failed_at: None,
            commander_seen_at: now.instant,
            recorded: None,
        }
    }

    fn is_others_job(&self, published: &Published) -> bool {
        published.commander.is_some_and(|commander| commander != self.node.me.id)
    }

    /// Takes the incidents, and what other processes have posted.
    fn follow(&mut self, published: &Published) {
        let me = &self.node.me;
        self.outbox.follow(self.node.now(), incidents(&self.node));
        let recorded = published.dictionary.operations().deliveries();
        if recorded.is_some() {
            self.outbox.rely_on_receipts();
        }
        if let Some(deliveries) = recorded
            && deliveries.process != (me.id, me.incarnation)
            && (self.is_others_job(published) || recorded != self.recorded.as_ref())
        {
            self.outbox.adopt(&deliveries.receipts);
            self.failure.clone_from(&deliveries.failure);
            self.retry_after_ms = deliveries.retry_after_ms;
        }
        self.recorded = recorded.cloned();
    }

    async fn step(&mut self, published: &Published) {
        let now = self.node.now();
        if published.commander.is_some() {
            self.commander_seen_at = now.instant;
        }
        let posts_all = published.commanding || now.instant.since(self.commander_seen_at) >= HANDOVER_TIME;
        // The end of this node's own outage is never another node's job.
        let is_mine = |post: &Post| posts_all || post.incident.id == OUTAGE && post.incident.ended_ms.is_some();
        while !self.must_wait() {
            let Some(post) = self.outbox.due(now).find(is_mine) else { break };
            let body = body::of(self.node.settings.alerts.format, &post, &self.sender());
            let result = self.send(&body).await;
            if result.err().is_none_or(|error| error.is_permanent()) {
                self.outbox.settle(&post, self.node.now());
            }
        }
        if self.node.is_commander() {
            self.record().await;
        }
    }

    fn must_wait(&self) -> bool {
        let now = self.node.now();
        let asked = Duration::from_millis(self.retry_after_ms.unwrap_or(0).saturating_sub(now.wall_ms));
        // A longer time is left only if the clock has been set back.
        let is_asked_to = !asked.is_zero() && asked <= MAX_RETRY_AFTER;
        is_asked_to || self.failed_at.is_some_and(|at| now.instant.since(at) < RETRY_PAUSE)
    }

    fn sender(&self) -> Sender<'_> {
        Sender {
            mesh: self.node.mesh().map(|mesh| mesh.to_string()),
            node: &self.node.me.name,
            wall_ms: self.node.now().wall_ms,
        }
    }

    async fn send(&mut self, body: &Value) -> Result<(), PostError> {
        let result = webhook::post(&self.node.settings.alerts.webhook.0, body).await;
        let now = self.node.now();
        self.failure = result.as_ref().err().map(ToString::to_string);
        self.failed_at = None;
        self.retry_after_ms = None;
        match &result {
            Ok(()) => {}
            Err(error) if error.is_permanent() => tracing::warn!("alerts.webhook has refused a post for good: {error}"),
            Err(error) => {
                tracing::warn!("cannot post to alerts.webhook: {error}");
                self.failed_at = Some(now.instant);
                let pause = error.retry_after(now.wall_ms);
                self.retry_after_ms = pause.map(|pause| now.wall_ms + pause.min(MAX_RETRY_AFTER).as_millis() as u64);
            }
        }
        result
    }

    /// If the order fails, the dictionary still differs at the next step.
    async fn record(&self) {
        let deliveries = Deliveries {
            process: (self.node.me.id, self.node.me.incarnation),
            receipts: self.outbox.receipts_to_record(self.node.now()),
            failure: self.failure.clone(),
            retry_after_ms: self.retry_after_ms,
        };
        if self.recorded.as_ref() != Some(&deliveries) {
            send_order(self.node.clone(), MeshOrder::Report(Box::new(Report::Deliveries(Some(deliveries))))).await;
        }
    }
}
