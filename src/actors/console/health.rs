//! `/health`: 200 if this node is on the roster, serves its commands and is not about to close its
//! ports. Otherwise 503, with the reasons. Faults of the node that stop no command are warnings.

use std::sync::atomic::Ordering;

use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::web::Data;
use keyval_control::service;

use super::api::Backend;
use crate::actors::state::node::Node;

pub async fn respond(backend: Data<Backend>) -> HttpResponse {
    let (node, reasons) = (&backend.node, problems(&backend.node));
    let status = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let mut body = serde_json::json!({ "healthy": reasons.is_empty(), "node": node.me.name, "reasons": reasons });
    let own = node.health.problems.get().remove(&node.me.id).unwrap_or_default();
    let faults = own.iter().filter(|problem| problem.is_own_fault() || problem.sync_time().is_some());
    let warnings: Vec<String> = faults.map(ToString::to_string).filter(|text| !reasons.contains(text)).collect();
    if !warnings.is_empty() {
        body["warnings"] = warnings.into();
    }
    HttpResponse::build(status).content_type("application/json").body(format!("{body}\n"))
}

/// Why this node is unhealthy. Empty if it is healthy.
fn problems(node: &Node) -> Vec<String> {
    let Some(published) = node.adopted() else {
        return vec!["joining: this node belongs to no mesh yet".into()];
    };
    let mut problems = Vec::new();
    if !published.dictionary.roster.contains_key(&node.me.id) {
        problems.push("not on the roster".into());
    }
    if node.is_stopping() {
        problems.push("stopping".into());
    }
    if node.is_drained() {
        problems.push("drained".into());
    }
    problems.extend(node.health.stalled_workers.get());
    let is_serving = node.health.is_serving.load(Ordering::Relaxed);
    problems.extend(service::obstacles(&published, node.me.id, is_serving, &node.health.problems.get()));
    problems
}
