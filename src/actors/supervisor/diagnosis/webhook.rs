//! Posts the start and the end of each incident to `alerts.webhook`.
//!
//! Every node follows the incidents, and the commander posts them. The others keep each for a few seconds, so that the
//! next commander posts what the last may have missed. While there is no commander for long, every node posts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_control::incidents::{IncidentStatus, Kind, Reporter};
use keyval_types::Instant;
use serde_json::json;

use crate::actors::client::admin::with_view;
use crate::actors::state::node::Node;
use crate::io::webhook;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// After this time the commander is taken to have posted an alert, or to be missing for long.
const HANDOVER_TIME: Duration = Duration::from_secs(5);

/// What happened this long before the process started was an earlier one's to post.
const BACKLOG_MS: u64 = 10_000;

/// An alert that cannot be delivered is dropped after this time.
const MAX_AGE: Duration = Duration::from_secs(3600);

/// An incident's id, and whether the alert is about its end.
type AlertId = (u64, bool);

pub(super) async fn run(node: Arc<Node>) {
    let since_ms = node.now().wall_ms.saturating_sub(BACKLOG_MS);
    let mut seen: BTreeSet<AlertId> = BTreeSet::new();
    let mut pending: BTreeMap<AlertId, (Instant, IncidentStatus)> = BTreeMap::new();
    while !node.is_closing() {
        sleep(POLL_INTERVAL).await; // polling interval
        let now = node.now().instant;
        let earlier = std::mem::take(&mut seen);
        for incident in incidents(&node) {
            let moments = [(false, Some(incident.began_ms)), (true, incident.ended_ms)];
            for (is_end, _) in moments.into_iter().filter(|(_, at_ms)| at_ms.is_some_and(|at_ms| at_ms >= since_ms)) {
                seen.insert((incident.id, is_end));
                if !earlier.contains(&(incident.id, is_end)) {
                    pending.insert((incident.id, is_end), (now, incident.clone()));
                }
            }
        }
        let commander = node.observed().and_then(|observed| observed.commander);
        let is_others_job = commander.is_some_and(|commander| commander != node.me.id);
        pending.retain(|_, (at, _)| now.since(*at) < if is_others_job { HANDOVER_TIME } else { MAX_AGE });
        let is_due = |at: Instant| !is_others_job && (commander.is_some() || now.since(at) >= HANDOVER_TIME);
        while let Some(entry) = pending.first_entry().filter(|entry| is_due(entry.get().0)) {
            if let Err(why) = post(&node, entry.key().1, &entry.get().1).await {
                tracing::warn!("cannot post an incident to alerts.webhook: {why}");
                sleep(RETRY_PAUSE).await; // deliberate delay: before a retry
                break;
            }
            entry.remove();
        }
    }
}

fn incidents(node: &Node) -> Vec<IncidentStatus> {
    with_view(node, |view| {
        let reporter = |published| Reporter {
            now: view.now,
            log: view.chronicle,
            published,
            problems: view.ailing,
            forecast: view.forecast,
        };
        view.published.map(|published| reporter(published).list().incidents).unwrap_or_default()
    })
}

async fn post(node: &Node, is_end: bool, incident: &IncidentStatus) -> Result<(), String> {
    let event = if is_end { "ended" } else { "started" };
    let mut text = format!("keyval incident {} {event}: {}. {}", incident.id, incident.title, incident.impact);
    // The title of a change that no node has caused does not give the reason.
    if incident.kind == Kind::Change && incident.nodes.is_empty() {
        text = format!("{text} {} {}", incident.cause, incident.repair);
    }
    // Chat services show `text`. Keys and clients do not leave the mesh.
    let body = json!({
        "text": text,
        "event": event,
        "mesh": node.mesh().map(|mesh| mesh.to_string()),
        "node": node.me.name,
        "incident": IncidentStatus { worst: None, ..incident.clone() },
    });
    webhook::post(&node.settings.alerts_webhook.0, &body).await
}
