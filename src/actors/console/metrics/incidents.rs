//! Metrics about recent losses and the webhook. They come from replicated state, so they outlast a restart.

use std::fmt;

use keyval_dictionary::incidents::Data;

use super::output::Output;
use crate::actors::client::admin::with_view;
use crate::actors::state::node::Node;

pub fn encode(out: &mut Output<'_>, node: &Node) -> fmt::Result {
    let Some(published) = node.observed() else { return Ok(()) };
    let mut lost = Vec::new();
    let mut flushed = Vec::new();
    for incident in with_view(node, keyval_dispatch::mesh::recent_losses) {
        let id = incident.id.to_string();
        match incident.flush {
            Some(flush) => flushed.push((id, flush.database.map(|it| it.to_string()).unwrap_or_default(), flush.keys)),
            None if incident.data != Data::Lost => {}
            None => lost.push((id, incident.losses.emptied + incident.losses.from_older_copy)),
        }
    }
    let lost = lost.iter().map(|(id, ranges)| ([("incident", id.as_str())], *ranges as f64));
    out.gauges("lost_ranges", "Ranges that lost data in an open or recent incident.", lost)?;
    let flushed = flushed
        .iter()
        .map(|(id, database, keys)| ([("incident", id.as_str()), ("database", database.as_str())], *keys as f64));
    out.gauges("flushed_keys", "Keys that a recent flush deleted. The database is empty for FLUSHALL.", flushed)?;
    let is_failing = published.dictionary.operations().deliveries().is_some_and(|it| it.failure.is_some());
    out.flag("webhook_failing", "1 if the last post to alerts.webhook failed.", is_failing)
}
