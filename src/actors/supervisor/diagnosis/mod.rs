//! The tasks that tell an operator what went wrong: `detection` makes incidents of what clients suffer and status shows, and `flushes` of flushes.
//! `slow_commands` finds out where their time went with the help of each head's `phases`, `service` checks that commands succeed, and `webhook` posts the incidents.

mod detection;
mod flushes;
mod phases;
mod service;
mod slow_commands;
mod webhook;

use std::sync::Arc;

use keyval_dictionary::incidents::{IncidentStatus, Reporter};

use crate::actors::client::admin::with_view;
use crate::actors::control::usage;
use crate::actors::state::node::Node;

/// Starts the tasks on the current thread, once the node belongs to a mesh.
pub fn start(node: &Arc<Node>) {
    // The tasks use the node's files and an HTTP client, which a simulated node has not.
    if !node.environment.has_files() {
        return;
    }
    actix_rt::spawn(detection::run(node.clone()));
    actix_rt::spawn(flushes::run(node.clone()));
    actix_rt::spawn(phases::serve(node.clone()));
    actix_rt::spawn(service::run(node.clone()));
    actix_rt::spawn(slow_commands::run(node.clone()));
    actix_rt::spawn(usage::sample_prefixes(node.clone()));
    actix_rt::spawn(usage::serve(node.clone()));
    actix_rt::spawn(webhook::run(node.clone()));
}

/// The incidents as this node sees them now.
fn incidents(node: &Node) -> Vec<IncidentStatus> {
    with_view(node, |view| {
        let Some(published) = view.published else { return Vec::new() };
        let reporter =
            Reporter { now: view.now, log: view.chronicle, published, problems: view.ailing, forecast: view.forecast };
        reporter.list().incidents
    })
}
