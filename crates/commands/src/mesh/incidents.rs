//! `MESH INCIDENTS`: the failures and planned changes in the mesh's history.

use super::{View, describe, json_reply, text};
use keyval_control::incidents::{IncidentDetails, IncidentList, Reporter};
use keyval_messages::client::Reply;

pub(super) fn list(view: &View<'_>) -> Result<IncidentList, String> {
    Ok(reporter(view)?.list())
}

pub(super) fn details(view: &View<'_>, id: &[u8]) -> Result<IncidentDetails, String> {
    let id: u64 = text(id)?.parse().map_err(|_| "ERR value is not an integer or out of range")?;
    let details = reporter(view)?.details(id, |recorded| describe::event(view, recorded));
    details.ok_or_else(|| format!("ERR there is no incident {id}; MESH INCIDENTS lists those that are kept"))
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
