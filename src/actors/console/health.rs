//! `/health`: 200 if this node is on the roster, knows a commander, reaches the heads, has no
//! problem of its own and is not about to close its ports. Otherwise 503, with the reasons.

use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::web::Data;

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
    // A broken connection to a peer makes this node unhealthy only if that peer is the head of a range.
    let dictionary = &published.dictionary;
    let heads_ranges = |name: &str| {
        dictionary
            .roster
            .values()
            .any(|peer| peer.node.name == name && dictionary.replica_counts(peer.node.id).headed > 0)
    };
    let own = node.health.problems.get().remove(&node.me.id).unwrap_or_default();
    problems.extend(own.iter().filter(|it| it.unreached_peer().is_none_or(heads_ranges)).map(ToString::to_string));
    problems
}
