//! Gives the detector a reading every second, and sends its reports to the commander.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_dictionary::incidents::{Detector, Reading, is_alarming, is_explained};
use keyval_dispatch::mesh;
use keyval_messages::client::Reply;
use keyval_messages::node::MeshOrder;
use keyval_messages::node::report::{Disturbance, Report};
use keyval_messages::status::Problem;
use tokio::sync::mpsc::{self, Receiver};

use super::incidents;
use crate::actors::client::admin::{send_order, with_view};
use crate::actors::state::node::Node;

const INTERVAL: Duration = Duration::from_secs(1);

/// The most reports that wait for a commander, and how often each is sent.
const MAX_WAITING: usize = 16;
const MAX_ATTEMPTS: usize = 30;

pub(super) async fn run(node: Arc<Node>) {
    let (reports, waiting) = mpsc::channel(MAX_WAITING);
    actix_rt::spawn(send(node.clone(), waiting));
    let mut detector = Detector::new(node.me.id, node.now().wall_ms);
    while !node.is_closing() {
        let due = node.now().instant + INTERVAL;
        sleep(INTERVAL).await; // polling interval
        let now = node.now();
        let published = node.published();
        let is_mesh_paused = published.as_ref().is_some_and(|it| it.dictionary.paused.is_some());
        let client_pause = node.clients.pause.mode(now.instant).map(|_| "CLIENT PAUSE");
        let reading = Reading {
            wall_ms: now.wall_ms,
            errors: node.clients.errors(),
            pause: client_pause.or(is_mesh_paused.then_some("MESH PAUSE")),
            frozen_ms: now.instant.since(due).as_millis() as u64,
            problems: alarming_problems(&node),
            is_commander: node.is_commander(),
            ..node.activity.samples.take()
        };
        for report in detector.step(reading) {
            let _ = reports.try_send(report);
        }
    }
}

/// Each with whether an incident explains it already.
fn alarming_problems(node: &Node) -> Vec<(Problem, bool)> {
    let mut problems = with_view(node, mesh::problems);
    problems.retain(is_alarming);
    let incidents = if problems.is_empty() { Vec::new() } else { incidents(node) };
    let with_verdict = |problem: Problem| {
        let is_explained = is_explained(&problem, &incidents);
        (problem, is_explained)
    };
    problems.into_iter().map(with_verdict).collect()
}

async fn send(node: Arc<Node>, mut waiting: Receiver<Disturbance>) {
    while let Some(report) = waiting.recv().await {
        let order = MeshOrder::Report(Box::new(Report::Disturbance(report)));
        for _ in 0..MAX_ATTEMPTS {
            if !matches!(send_order(node.clone(), order.clone()).await, Reply::Error(_)) {
                break;
            }
            sleep(INTERVAL).await; // deliberate delay: before a retry
        }
    }
}
