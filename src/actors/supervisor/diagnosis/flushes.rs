//! Reports this node's part in flushes to the commander.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_messages::client::Reply;
use keyval_messages::node::MeshOrder;
use keyval_messages::node::report::{FlushReport, KeptFlushes, Report};

use crate::actors::client::admin::send_order;
use crate::actors::state::node::Node;
use crate::actors::store::flushed;

const INTERVAL: Duration = Duration::from_secs(1);

/// A node that keeps flushed keys says so this often, because it might have died meanwhile.
const RENEWAL_MS: u64 = 60_000;

pub(super) async fn run(node: Arc<Node>) {
    let mut number = node.now().wall_ms;
    let mut reported = KeptFlushes::default();
    while !node.is_closing() {
        sleep(INTERVAL).await; // polling interval
        let commands = node.flush_news.take_commands();
        let Some(published) = node.observed() else {
            continue;
        };
        let deletions = node.flush_news.take_deletions(node.now().instant, node.me.id, &published.dictionary);
        let kept = flushed::kept(&node);
        let is_stale =
            kept.keep_ms != reported.keep_ms || kept.reported_ms.abs_diff(reported.reported_ms) >= RENEWAL_MS;
        let has_changed = kept.times_ms != reported.times_ms || is_stale && !kept.times_ms.is_empty();
        if commands.is_empty() && deletions.is_empty() && !has_changed {
            continue;
        }
        number += 1;
        reported = kept.clone();
        let report = FlushReport { node: node.me.id, number, commands, deletions, kept };
        let order = MeshOrder::Report(Box::new(Report::Flushes(report)));
        // No later report repeats this one, so it waits for a commander however long that takes.
        while !node.is_closing() && matches!(send_order(node.clone(), order.clone()).await, Reply::Error(_)) {
            sleep(INTERVAL).await; // deliberate delay: before a retry
        }
    }
}
