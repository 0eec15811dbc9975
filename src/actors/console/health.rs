//! `/health`: 200 if this node is on the roster, knows a commander, serves its commands, has no
//! problem of its own and is not about to close its ports. Otherwise 503, with the reasons.

use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::web::Data;
use keyval_control::service;

use super::api::Backend;
use crate::actors::state::node::Node;

pub async fn respond(backend: Data<Backend>) -> HttpResponse {
    let (node, reasons) = (&backend.node, problems(&backend.node));
    let status = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = serde_json::json!({ "healthy": reasons.is_empty(), "node": node.me.name, "reasons": reasons });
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
    if published.commander.is_none() {
        problems.push("no commander is known".into());
    }
    problems.extend(service::obstacles(&published, node.me.id, &node.health.problems.get()));
    problems
}
