//! `keyval ctl incidents`: each failure and flush with its cause, duration and repair, and each planned change as one line.

use std::time::{Duration, SystemTime};

use keyval_client::ClientError;
use keyval_dictionary::incidents::{IncidentDetails, IncidentList, IncidentStatus, Kind, State, span};
use keyval_os::output::escape_field;
use keyval_types::time_text;

use super::{Session, render};
use keyval_messages::node::report::Worst;

pub(super) fn run(session: &mut Session<'_>, id: Option<u64>) -> Result<bool, ClientError> {
    let Some(id) = id else {
        return session
            .query(&["MESH", "INCIDENTS"], list, |it: &IncidentList| !it.incidents.iter().any(is_open_failure));
    };
    session
        .query(&["MESH", "INCIDENTS", &id.to_string()], details, |it: &IncidentDetails| !is_open_failure(&it.incident))
}

fn is_open_failure(incident: &IncidentStatus) -> bool {
    let is_about_nodes = incident.symptom.is_none() && incident.problem.is_none();
    incident.kind == Kind::Failure && is_about_nodes && incident.state == State::Open
}

fn list(list: &IncidentList) -> String {
    let mut lines = Vec::new();
    for incident in &list.incidents {
        lines.push(heading(incident));
        if incident.kind == Kind::Failure || incident.flush.is_some() {
            lines.extend(facts(incident));
        }
    }
    if !list.recording {
        lines.push(
            "incidents are recorded once every node is upgraded; keyval ctl watch --once lists the events".into(),
        );
    } else if lines.is_empty() {
        lines.push("no incidents".into());
    }
    lines.join("\n")
}

fn details(IncidentDetails { incident, events, missed }: &IncidentDetails) -> String {
    let mut lines = vec![heading(incident)];
    lines.extend(facts(incident));
    let observed = incident.nodes.iter().filter(|node| !node.evidence.is_empty());
    lines.extend(observed.map(|node| fact("seen", &format!("{}: {}", node.name, node.evidence))));
    lines.push(if *missed == 0 { "events:".into() } else { format!("events ({missed} more are no longer kept):") });
    lines.extend(events.iter().map(|event| format!("  {}", render::event(event))));
    lines.join("\n")
}

fn heading(incident: &IncidentStatus) -> String {
    let began = time_text::format_time(SystemTime::UNIX_EPOCH + Duration::from_millis(incident.began_ms));
    let kind = if incident.kind == Kind::Failure { "failure" } else { "change " };
    let duration = span(incident.duration_ms);
    let state = match incident.state {
        State::Open => format!("open for {duration}"),
        State::Mitigated => format!("mitigated, began {duration} ago"),
        State::Closed => format!("closed after {duration}"),
    };
    format!("{began}  {kind} {}: {} ({state})", incident.id, escape_field(&incident.title))
}

fn facts(incident: &IncidentStatus) -> Vec<String> {
    let mut lines =
        vec![fact("cause", &incident.cause), fact("impact", &incident.impact), fact("repair", &incident.repair)];
    let Some(Worst { commands, keys, clients }) = &incident.worst else {
        lines.push(fact("data", &incident.data_text));
        return lines;
    };
    for (name, offenders) in [("command", commands), ("key", keys), ("client", clients)] {
        let names: Vec<&str> = offenders.iter().map(|offender| offender.name.as_str()).collect();
        lines.extend((!names.is_empty()).then(|| fact(name, &names.join(", "))));
    }
    lines
}

fn fact(name: &str, text: &str) -> String {
    format!("  {name:7} {}", escape_field(text))
}
