//! `MESH INCIDENTS`: the failures and planned changes in the mesh's history.

use std::cmp::Reverse;

use super::{View, describe, json_reply, text};
use keyval_control::backups::describe_time;
use keyval_control::incidents::{IncidentDetails, IncidentList, IncidentStatus, Reporter};
use keyval_messages::client::Reply;
use keyval_messages::events::EventKind;
use keyval_messages::status::Problem;

/// Status shows this many losses: failures first, then the largest flushes.
const MAX_NOTICED_LOSSES: usize = 5;

pub(super) fn list(view: &View<'_>) -> Result<IncidentList, String> {
    Ok(reporter(view)?.list())
}

pub(super) fn details(view: &View<'_>, id: &[u8]) -> Result<IncidentDetails, String> {
    let id: u64 = text(id)?.parse().map_err(|_| "ERR value is not an integer or out of range")?;
    let details = reporter(view)?.details(id, |recorded| describe::event(view, recorded));
    details.ok_or_else(|| format!("ERR there is no incident {id}; MESH INCIDENTS lists those that are kept"))
}

/// The flushes and the failures that have lost data, if they are open or have ended recently.
pub fn recent_losses(view: &View<'_>) -> Vec<IncidentStatus> {
    reporter(view).map(|reporter| reporter.recent_losses()).unwrap_or_default()
}

pub(super) fn last_loss_ms(view: &View<'_>) -> Option<u64> {
    let last = view.chronicle.events().rfind(|recorded| recorded.event.kind == EventKind::RangesLost)?;
    Some(last.wall_ms)
}

/// The `notices` of `MESH STATUS`.
pub(super) fn notices(view: &View<'_>) -> Vec<Problem> {
    let mut losses = recent_losses(view);
    losses.sort_by_key(|incident| incident.flush.map(|flush| Reverse(flush.keys)));
    let mut notices: Vec<Problem> = losses.iter().take(MAX_NOTICED_LOSSES).map(loss_notice).collect();
    if let Some(dictionary) = view.published.map(|published| &published.dictionary)
        && let Some(deliveries) = dictionary.operations().deliveries()
        && let Some(failure) = &deliveries.failure
    {
        notices.push(Problem {
            code: "webhook-failing".into(),
            grave: false,
            what: format!(
                "the last post of {} to alerts.webhook failed: {failure}",
                dictionary.name_of(deliveries.process.0)
            ),
            doing: "check the URL and the receiver, then run `keyval ctl test-webhook`".into(),
        });
    }
    notices
}

fn loss_notice(incident: &IncidentStatus) -> Problem {
    let IncidentStatus { id, title, cause, impact, data_text, .. } = incident;
    let time = describe_time(incident.began_ms);
    let details = format!("`keyval ctl incidents {id}` has the details.");
    let (code, what, doing) = match incident.flush {
        Some(_) => ("keys-flushed", format!("{time}: {cause} {impact}"), format!("{data_text} {details}")),
        None => ("data-lost", format!("{time}: {title}. {data_text}"), details),
    };
    Problem { code: code.into(), grave: false, what, doing }
}

/// A reply without the keys and clients of its incidents, for a user who may not read the slow log.
pub fn without_worst(reply: Reply) -> Reply {
    let Reply::Bulk(json) = &reply else { return reply };
    if let Ok(mut list) = serde_json::from_slice::<IncidentList>(json) {
        list.incidents.iter_mut().for_each(|incident| incident.worst = None);
        return json_reply(&list);
    }
    let mut details: IncidentDetails = serde_json::from_slice(json).expect("the reply is a list or one incident");
    details.incident.worst = None;
    json_reply(&details)
}

fn reporter<'a>(view: &View<'a>) -> Result<Reporter<'a>, String> {
    let published = view.published.ok_or(describe::NO_MESH)?;
    Ok(Reporter { now: view.now, log: view.chronicle, published, problems: view.ailing, forecast: view.forecast })
}
