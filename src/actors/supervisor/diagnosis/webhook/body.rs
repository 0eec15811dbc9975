//! The body of a post, for each `alerts.format`. None names a key or a client.

use std::time::{Duration, UNIX_EPOCH};

use keyval_control::incidents::{IncidentStatus, Kind};
use keyval_settings::WebhookFormat;
use serde_json::{Value, json};

use super::queue::Post;

/// The node that posts.
pub(super) struct Sender<'a> {
    pub mesh: Option<String>,
    pub node: &'a str,
}

pub(super) fn of(format: WebhookFormat, post: &Post, sender: &Sender<'_>) -> Value {
    match format {
        WebhookFormat::Keyval => json!({
            "text": text(post),
            "event": event(post),
            "mesh": sender.mesh,
            "node": sender.node,
            "incident": IncidentStatus { worst: None, ..post.incident.clone() },
        }),
        WebhookFormat::Slack => {
            let text = format!("{} (from {})", text(post), sender.node);
            // Slack reads these three characters as markup.
            json!({"text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")})
        }
        WebhookFormat::Alertmanager => json!([alert(post, sender)]),
    }
}

fn event(post: &Post) -> &'static str {
    if post.is_end { "ended" } else { "started" }
}

fn text(post: &Post) -> String {
    let IncidentStatus { id, title, .. } = &post.incident;
    format!("keyval incident {id} {}: {title}. {}", event(post), description(&post.incident))
}

fn description(incident: &IncidentStatus) -> String {
    let IncidentStatus { impact, cause, repair, .. } = incident;
    if incident.problem.is_some() {
        format!("{impact} {repair}")
    } else if incident.kind == Kind::Change && incident.nodes.is_empty() {
        // The title of a change that no node has caused does not give the reason.
        format!("{impact} {cause} {repair}")
    } else {
        impact.clone()
    }
}

/// Alertmanager identifies an alert by its labels, so they are the same in every post of an incident, from any node.
fn alert(post: &Post, sender: &Sender<'_>) -> Value {
    let incident = &post.incident;
    let severity = match incident.kind {
        Kind::Failure if incident.symptom.is_some() => "warning",
        Kind::Change if incident.flush.is_none() => "info",
        Kind::Failure | Kind::Change => "critical",
    };
    let time = |wall_ms| humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(wall_ms)).to_string();
    let mut alert = json!({
        "labels": {
            "alertname": "KeyvalIncident",
            "mesh": sender.mesh.as_deref().unwrap_or("none"),
            "incident": incident.id.to_string(),
            "severity": severity,
        },
        "annotations": {"summary": incident.title, "description": description(incident)},
        "startsAt": time(incident.began_ms),
    });
    if let Some(ended_ms) = incident.ended_ms.filter(|_| post.is_end) {
        // Alertmanager refuses an end before the start, and ignores an update that does not overlap its alert.
        alert["endsAt"] = time(ended_ms.max(incident.began_ms + 1)).into();
    }
    alert
}

#[cfg(test)]
mod tests {
    use keyval_types::Instant;

    use super::super::queue::tests::incident;
    use super::*;

    fn body(format: WebhookFormat, is_end: bool) -> Value {
        let post = Post { queued_at: Instant(0), is_end, incident: incident(7, 1_000, Some(2_500)) };
        of(format, &post, &Sender { mesh: Some("ab12".into()), node: "n0" })
    }

    #[test]
    fn slack_gets_only_text_without_markup() {
        let text = "keyval incident 7 ended: &lt;n1&gt; &amp; n2 failed. Impact. (from n0)";
        assert_eq!(body(WebhookFormat::Slack, true), json!({"text": text}));
    }

    #[test]
    fn the_alerts_of_a_start_and_an_end_differ_only_in_the_end() {
        let mut start = body(WebhookFormat::Alertmanager, false);
        assert_eq!(start[0]["startsAt"], "1970-01-01T00:00:01.000Z");
        assert_eq!(start[0].get("endsAt"), None);
        start[0]["endsAt"] = "1970-01-01T00:00:02.500Z".into();
        assert_eq!(body(WebhookFormat::Alertmanager, true), start);
    }
}
