//! The body of a post, for each `alerts.format`. None names a key, and only that of a flush names a client.

use std::time::{Duration, UNIX_EPOCH};

use keyval_dictionary::incidents::{Data, IncidentStatus, Kind};
use keyval_messages::node::report::Symptom;
use keyval_settings::WebhookFormat;
use keyval_types::time_text;
use serde_json::{Value, json};

use super::outbox::{Event, HOLD_MS, OUTAGE, Post};

/// The node that posts.
pub(super) struct Sender<'a> {
    pub mesh: Option<String>,
    pub node: &'a str,
    pub wall_ms: u64,
}

/// The labels `alertname` and `kind`.
type AlertKind = (&'static str, &'static str);

pub(super) fn of(format: WebhookFormat, post: &Post, sender: &Sender<'_>) -> Value {
    let incident = &post.incident;
    let event = if post.event == Event::Ended { "ended" } else { "started" };
    let text = format!("keyval incident {} {event}: {}. {}", incident.id, incident.title, description(incident));
    match format {
        WebhookFormat::Keyval => {
            let worst = incident.worst.clone().filter(|_| incident.flush.is_some());
            let incident = IncidentStatus { worst, ..incident.clone() };
            json!({"text": text, "event": event, "mesh": sender.mesh, "node": sender.node, "incident": incident})
        }
        WebhookFormat::Slack => for_slack(&text, sender),
        WebhookFormat::Alertmanager => alerts(post, sender).into(),
    }
}

pub(super) fn of_test(format: WebhookFormat, sender: &Sender<'_>) -> Value {
    let text = "keyval test: an operator is testing alerts.webhook. Nothing is wrong.";
    match format {
        WebhookFormat::Keyval => json!({"text": text, "event": "test", "mesh": sender.mesh, "node": sender.node}),
        WebhookFormat::Slack => for_slack(text, sender),
        WebhookFormat::Alertmanager => json!([{
            // Each test is a new alert, with the severity that reaches a pager.
            "labels": labels(("KeyvalTest", "test"), &format!("test-{}", sender.wall_ms), "critical", sender),
            "annotations": {"summary": "A test of alerts.webhook", "description": text},
            "startsAt": time(sender.wall_ms),
            "endsAt": time(sender.wall_ms + HOLD_MS),
        }]),
    }
}

fn for_slack(text: &str, sender: &Sender<'_>) -> Value {
    let text = format!("{text} (from {})", sender.node);
    // Slack reads these three characters as markup.
    json!({"text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")})
}

fn description(incident: &IncidentStatus) -> String {
    let IncidentStatus { impact, cause, repair, data_text, .. } = incident;
    if matches!(incident.data, Data::Lost | Data::MaybeLost) {
        format!("{data_text} {impact}")
    } else if incident.problem.is_some() {
        format!("{impact} {repair}")
    } else if incident.flush.is_some() {
        let clients = incident.worst.iter().flat_map(|worst| &worst.clients);
        let clients: String = clients.map(|client| format!(" Client: {}.", client.name)).collect();
        format!("{impact} {cause}{clients} {repair}")
    } else if incident.spread.is_some() || incident.kind == Kind::Change && incident.nodes.is_empty() {
        // The title of a change that no node has caused does not give the reason.
        format!("{impact} {cause} {repair}")
    } else {
        impact.clone()
    }
}

/// Alertmanager identifies an alert by its labels, so they are the same in every post of an incident, from any node.
///
/// A loss is an alert of its own, because Alertmanager tells nobody when only the text of an alert changes.
fn alerts(post: &Post, sender: &Sender<'_>) -> Vec<Value> {
    let incident = &post.incident;
    let severity = match incident.kind {
        Kind::Failure if incident.symptom.is_some() => "warning",
        Kind::Change if incident.flush.is_none() => "info",
        Kind::Failure | Kind::Change => "critical",
    };
    let alert = |kind: AlertKind, summary: &str| {
        let mut alert = json!({
            "labels": labels(kind, &incident.id.to_string(), severity, sender),
            "annotations": {"summary": summary, "description": description(incident)},
            "startsAt": time(incident.began_ms),
        });
        if let Some(code) = &incident.problem {
            alert["labels"]["problem"] = code.as_str().into();
        }
        if let Some(database) = incident.flush.and_then(|flush| flush.database) {
            alert["labels"]["database"] = database.to_string().into();
        }
        if let Some(ended_ms) = incident.ended_ms.filter(|_| post.event == Event::Ended) {
            // Alertmanager refuses an end before the start, and ignores an update that does not overlap its alert.
            alert["endsAt"] = time(ended_ms.max(incident.began_ms + 1)).into();
        }
        alert
    };
    let mut alerts = vec![alert(kind_of(incident), &incident.title)];
    if incident.losses.from_archive > 0 {
        alerts.push(alert(("KeyvalDataMaybeLost", "data_maybe_lost"), "The last writes may be lost"));
    }
    if incident.data == Data::Lost {
        alerts.push(alert(("KeyvalDataLost", "data_lost"), "Data was lost"));
    }
    alerts
}

fn kind_of(incident: &IncidentStatus) -> AlertKind {
    match (incident.symptom, incident.spread) {
        _ if incident.id == OUTAGE => ("KeyvalNoCommander", "no_commander"),
        _ if incident.flush.is_some() => ("KeyvalKeysFlushed", "flush"),
        _ if incident.problem.is_some() => ("KeyvalProblem", "problem"),
        (Some(Symptom::Memory), _) => ("KeyvalMemoryFull", "memory"),
        (Some(Symptom::Pause), _) => ("KeyvalClientsPaused", "pause"),
        (Some(Symptom::Errors), _) => ("KeyvalErrorBurst", "errors"),
        (Some(Symptom::Latency), _) => ("KeyvalSlowCommands", "latency"),
        (_, Some(spread)) if spread.has_begun => ("KeyvalSpread", "spread"),
        (_, Some(_)) => ("KeyvalSpreadNear", "spread_near"),
        _ if incident.kind == Kind::Change => ("KeyvalChange", "change"),
        _ => ("KeyvalFailure", "failure"),
    }
}

fn labels((name, kind): AlertKind, incident: &str, severity: &str, sender: &Sender<'_>) -> Value {
    json!({
        "alertname": name,
        "kind": kind,
        "mesh": sender.mesh.as_deref().unwrap_or("none"),
        "incident": incident,
        "severity": severity,
    })
}

fn time(wall_ms: u64) -> String {
    time_text::format_time_ms(UNIX_EPOCH + Duration::from_millis(wall_ms))
}

#[cfg(test)]
mod tests {
    use super::super::outbox::tests::{incident, with_loss};
    use super::*;

    fn body(format: WebhookFormat, event: Event, incident: IncidentStatus) -> Value {
        let sender = Sender { mesh: Some("ab12".into()), node: "n0", wall_ms: 0 };
        of(format, &Post { event, incident }, &sender)
    }

    fn failure() -> IncidentStatus {
        incident(7, 1_000, Some(2_500))
    }

    #[test]
    fn slack_gets_only_text_without_markup() {
        let text = "keyval incident 7 ended: &lt;n1&gt; &amp; n2 failed. Impact. (from n0)";
        assert_eq!(body(WebhookFormat::Slack, Event::Ended, failure()), json!({"text": text}));
    }

    #[test]
    fn the_alerts_of_a_start_and_an_end_differ_only_in_the_end() {
        let mut start = body(WebhookFormat::Alertmanager, Event::Started, failure());
        assert_eq!(start[0]["startsAt"], "1970-01-01T00:00:01.000Z");
        assert_eq!(start[0].get("endsAt"), None);
        start[0]["endsAt"] = "1970-01-01T00:00:02.500Z".into();
        assert_eq!(body(WebhookFormat::Alertmanager, Event::Ended, failure()), start);
    }

    #[test]
    fn a_loss_adds_an_alert_and_keeps_the_labels_of_its_failure() {
        let before = body(WebhookFormat::Alertmanager, Event::Started, failure());
        let after = body(WebhookFormat::Alertmanager, Event::Started, with_loss(failure()));
        assert_eq!(after[0]["labels"], before[0]["labels"]);
        assert_eq!(after[1]["labels"]["alertname"], "KeyvalDataLost");
        assert_eq!(after[1]["annotations"]["description"], "Loss. Impact.");
    }
}
