//! `MESH INCIDENTS`: the failures and planned changes in the mesh's history.

use super::{View, describe, text};
use keyval_control::incidents::{IncidentDetails, IncidentList, Reporter};

pub(super) fn list(view: &View<'_>) -> Result<IncidentList, String> {
    Ok(reporter(view)?.list())
}

pub(super) fn details(view: &View<'_>, id: &[u8]) -> Result<IncidentDetails, String> {
    let id: u64 = text(id)?.parse().map_err(|_| "ERR value is not an integer or out of range")?;
    let details = reporter(view)?.details(id, |recorded| describe::event(view, recorded));
    details.ok_or_else(|| format!("ERR there is no incident {id}; MESH INCIDENTS lists those that are kept"))
}

fn reporter<'a>(view: &View<'a>) -> Result<Reporter<'a>, String> {
    let published = view.published.ok_or(describe::NO_MESH)?;
    Ok(Reporter { now: view.now, log: view.chronicle, published, problems: view.ailing })
}
