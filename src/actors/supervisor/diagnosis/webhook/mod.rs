//! Posts the start and the end of each incident to `alerts.webhook`.
//!
//! Every node follows the incidents, and the commander posts them. The others keep each post for a few seconds, so that
//! the next commander sends what the last may have missed. While there is no commander for long, every node posts.

mod body;
mod queue;

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_settings::WebhookFormat;

use self::body::Sender;
use self::queue::PostQueue;
use super::incidents;
use crate::actors::state::node::Node;
use crate::io::webhook;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// After this time the commander is taken to have sent a post, or to be missing for long.
const HANDOVER_TIME: Duration = Duration::from_secs(5);

/// What happened this long before the process started was an earlier one's to post.
const BACKLOG_MS: u64 = 10_000;

/// A post that cannot be delivered is dropped after this time.
const MAX_AGE: Duration = Duration::from_secs(3600);

/// Alertmanager resolves an alert that is not repeated, by default after five minutes.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

pub(super) async fn run(node: Arc<Node>) {
    let format = node.settings.alerts_format;
    let mut queue = PostQueue::new(node.now().wall_ms.saturating_sub(BACKLOG_MS));
    let mut repeated_at = node.now().instant;
    while !node.is_closing() {
        sleep(POLL_INTERVAL).await; // polling interval
        let now = node.now();
        queue.follow(now, incidents(&node));
        if format == WebhookFormat::Alertmanager && now.instant.since(repeated_at) >= REPEAT_INTERVAL {
            repeated_at = now.instant;
            queue.repeat_open(now.instant);
        }
        let commander = node.observed().and_then(|observed| observed.commander);
        let is_others_job = commander.is_some_and(|commander| commander != node.me.id);
        queue.drop_older_than(now.instant, if is_others_job { HANDOVER_TIME } else { MAX_AGE });
        if is_others_job {
            continue;
        }
        let min_age = if commander.is_some() { Duration::ZERO } else { HANDOVER_TIME };
        let sender = Sender { mesh: node.mesh().map(|mesh| mesh.to_string()), node: &node.me.name };
        while let Some(post) = queue.first().filter(|post| now.instant.since(post.queued_at) >= min_age) {
            if let Err(why) = webhook::post(&node.settings.alerts_webhook.0, &body::of(format, post, &sender)).await {
                tracing::warn!("cannot post an incident to alerts.webhook: {why}");
                sleep(RETRY_PAUSE).await; // deliberate delay: before a retry
                break;
            }
            queue.remove_first();
        }
    }
}
