//! `MESH INCIDENTS`: the failures and planned changes in the mesh's history.

use std::cmp::Reverse;

use super::{Clearance, View, describe, text};
use keyval_dictionary::backups::describe_time;
use keyval_dictionary::incidents::{Data, IncidentDetails, IncidentList, IncidentStatus, Reporter};
use keyval_messages::events::EventKind;
use keyval_messages::node::report::Symptom;
use keyval_messages::status::Problem;

/// Status shows this many losses: failures first, then the largest flushes.
const MAX_NOTICED_LOSSES: usize = 5;

pub(super) fn list(view: &View<'_>) -> Result<IncidentList, String> {
    let mut list = reporter(view)?.list();
    list.incidents.iter_mut().for_each(|incident| redact(view, incident));
    Ok(list)
}

pub(super) fn details(view: &View<'_>, id: &[u8]) -> Result<IncidentDetails, String> {
    let id: u64 = text(id)?.parse().map_err(|_| "ERR value is not an integer or out of range")?;
    let details = reporter(view)?.details(id, |recorded| describe::event(view, recorded));
    let mut details =
        details.ok_or_else(|| format!("ERR there is no incident {id}; MESH INCIDENTS lists those that are kept"))?;
    redact(view, &mut details.incident);
    Ok(details)
}

/// The flushes and the recoveries, if they are open or have ended recently.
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
    // A recovery without a loss matters only until the next.
    let newest = losses.iter().filter(|it| it.flush.is_none()).map(|it| it.id).max();
    losses.retain(|it| it.flush.is_some() || it.losses.has_loss() || Some(it.id) == newest);
    losses.sort_by_key(|it| {
        (it.flush.is_none() && !it.losses.has_loss(), it.flush.map(|flush| Reverse(flush.keys)), Reverse(it.id))
    });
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
        None => {
            let code = match incident.data {
                Data::Lost => "data-lost",
                Data::MaybeLost => "data-maybe-lost",
                Data::Intact | Data::Unknown => "recovered",
            };
            (code, format!("{time}: {title}. {data_text}"), details)
        }
    };
    Problem { code: code.into(), grave: false, what, doing }
}

/// Removes what the reader may not learn from an incident.
fn redact(view: &View<'_>, incident: &mut IncidentStatus) {
    if view.clearance != Clearance::Admin {
        incident.worst = None;
    }
    // These texts quote the errors' code, which a script may have made up.
    if view.clearance == Clearance::Restricted && incident.symptom == Some(Symptom::Errors) {
        incident.title = "A burst of errors".into();
        incident.cause = "Far more commands failed than usual.".into();
    }
}

fn reporter<'a>(view: &View<'a>) -> Result<Reporter<'a>, String> {
    let published = view.published.ok_or(describe::NO_MESH)?;
    Ok(Reporter { now: view.now, log: view.chronicle, published, problems: view.ailing, forecast: view.forecast })
}
