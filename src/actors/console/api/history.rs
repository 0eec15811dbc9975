//! The history behind the charts, and the figures of one node. Both need the permission for `MESH TOP`.

use actix_web::HttpResponse;
use actix_web::web::Query;
use keyval_types::{Database, NodeId};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::caller::Caller;
use super::error::{ApiError, ApiResult};
use super::session::command;
use crate::actors::control::timeseries;
use crate::actors::runtime::sync::lock;
use crate::actors::state::node::Node;
use crate::actors::state::timeseries::{Chart, DAY_MS, Window};

const MIN_WINDOW_S: u64 = 10;
const DEFAULT_WINDOW_S: u64 = 15 * 60;
const MAX_WINDOW_S: u64 = DAY_MS / 1000;

#[derive(Deserialize)]
pub struct Selection {
    window_s: Option<u64>,
    end_ms: Option<u64>,
    /// Without it, the whole mesh.
    node: Option<String>,
}

#[derive(Deserialize)]
pub struct Subject {
    node: String,
}

#[derive(Serialize)]
struct History {
    now_ms: u64,
    /// False while an upgrade is incomplete, so that this node has only its own samples.
    shared: bool,
    #[serde(flatten)]
    chart: Chart,
}

/// `/api/history`, from this node's own copy.
pub async fn chart(caller: Caller, selection: Query<Selection>) -> ApiResult<HttpResponse> {
    caller.require(&command!["MESH", "TOP"])?;
    let (node, window_s) = (caller.node(), selection.window_s.unwrap_or(DEFAULT_WINDOW_S));
    if !(MIN_WINDOW_S..=MAX_WINDOW_S).contains(&window_s) {
        return Err(ApiError::invalid(format!("window_s must be from {MIN_WINDOW_S} to {MAX_WINDOW_S}")));
    }
    let subject = selection.node.as_deref().map(|text| find(node, text)).transpose()?;
    let (now_ms, window) = (timeseries::now_ms(node), Window { length_ms: window_s * 1000, end_ms: selection.end_ms });
    let chart = Chart::new(&lock(&node.timeseries.store), now_ms, window, subject);
    Ok(HttpResponse::Ok().json(History { now_ms, shared: node.published().is_some(), chart }))
}

/// `/api/node`: a node's current figures as `report`, or the reason why there are none as `error`.
pub async fn node(caller: Caller, subject: Query<Subject>) -> ApiResult<HttpResponse> {
    caller.require(&command!["MESH", "TOP"])?;
    let id = find(caller.node(), &subject.node)?;
    let mut report = timeseries::details_of(caller.node(), id).await;
    if !caller.may(&command!["INFO"], Database::ZERO)
        && let Some(commands) = report.as_mut().ok().and_then(|report| report.get_mut("commands"))
    {
        commands.take();
    }
    let name = lock(&caller.node().timeseries.store).name(id).map(str::to_owned);
    Ok(HttpResponse::Ok().json(json!({
        "id": id.to_string(),
        "name": name.unwrap_or_else(|| caller.node().name_of(id)),
        "report": report.as_ref().ok(),
        "error": report.as_ref().err(),
    })))
}

/// A member of the roster by its name or id, or by its id a former member that still has history.
fn find(node: &Node, text: &str) -> ApiResult<NodeId> {
    let (id, published) = (u64::from_str_radix(text, 16).ok().map(NodeId), node.published());
    let mut members = published.iter().flat_map(|published| published.dictionary.roster.values());
    let member = members.find(|member| member.node.name == text || Some(member.node.id) == id);
    let former = || id.filter(|id| *id == node.me.id || lock(&node.timeseries.store).name(*id).is_some());
    let found = member.map(|member| member.node.id).or_else(former);
    found.ok_or_else(|| ApiError::not_found("no such node is on the roster or in the history of the last day"))
}
