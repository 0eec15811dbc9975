//! The paths that describe the mesh. All but `info` return the JSON of one `MESH` command unchanged.

use actix_web::HttpResponse;
use actix_web::web::Query;
use keyval_messages::activity::escape;
use keyval_messages::client::Reply;
use keyval_types::Database;
use serde::Deserialize;
use serde_json::json;

use super::caller::Caller;
use super::error::ApiResult;
use super::session::{self, Command, command};

#[derive(Deserialize)]
pub struct Events {
    #[serde(default)]
    after: u64,
}

#[derive(Deserialize)]
pub struct Incident {
    id: Option<u64>,
}

#[derive(Deserialize)]
pub struct Subject {
    what: String,
}

#[derive(Deserialize)]
pub struct Limit {
    count: Option<u16>,
    /// For the slow log: the slowest entries of the last day, instead of the newest.
    #[serde(default)]
    slowest: bool,
}

/// `/api/info`: the logged-in user, whether that is an administrator, the node's version and the replication factor.
pub async fn info(caller: Caller) -> HttpResponse {
    HttpResponse::Ok().json(json!({
        "user": escape(caller.name()),
        "admin": caller.is_admin(),
        "version": env!("CARGO_PKG_VERSION"),
        "replicas": caller.node().observed().map(|published| published.dictionary.settings.factor),
    }))
}

pub async fn status(caller: Caller) -> ApiResult<HttpResponse> {
    json_response(caller.inspect(command!["MESH", "STATUS"]).await?)
}

pub async fn nodes(caller: Caller) -> ApiResult<HttpResponse> {
    json_response(caller.inspect(command!["MESH", "NODES"]).await?)
}

pub async fn map(caller: Caller) -> ApiResult<HttpResponse> {
    json_response(caller.inspect(command!["MESH", "MAP"]).await?)
}

pub async fn groups(caller: Caller) -> ApiResult<HttpResponse> {
    json_response(caller.inspect(command!["MESH", "GROUP", "LIST"]).await?)
}

pub async fn memory(caller: Caller) -> ApiResult<HttpResponse> {
    json_response(caller.inspect(command!["MESH", "MEMORY", "LIST"]).await?)
}

pub async fn events(caller: Caller, query: Query<Events>) -> ApiResult<HttpResponse> {
    json_response(caller.inspect(command!["MESH", "WATCH", query.after.to_string()]).await?)
}

pub async fn incidents(caller: Caller, query: Query<Incident>) -> ApiResult<HttpResponse> {
    let mut command: Command = command!["MESH", "INCIDENTS"];
    command.extend(query.id.map(|id| id.to_string().into()));
    json_response(caller.inspect(command).await?)
}

pub async fn explain(caller: Caller, query: Query<Subject>) -> ApiResult<HttpResponse> {
    json_response(caller.inspect(command!["MESH", "EXPLAIN", query.what]).await?)
}

pub async fn activity(caller: Caller) -> ApiResult<HttpResponse> {
    json_response(caller.inspect(command!["MESH", "TOP"]).await?)
}

pub async fn slow_log(caller: Caller, limit: Query<Limit>) -> ApiResult<HttpResponse> {
    report(&caller, command!["MESH", "SLOWLOG"], &limit).await
}

pub async fn hot_keys(caller: Caller, limit: Query<Limit>) -> ApiResult<HttpResponse> {
    report(&caller, command!["MESH", "HOTKEYS"], &limit).await
}

pub async fn prefixes(caller: Caller, limit: Query<Limit>) -> ApiResult<HttpResponse> {
    report(&caller, command!["MESH", "PREFIXES"], &limit).await
}

pub async fn load(caller: Caller, limit: Query<Limit>) -> ApiResult<HttpResponse> {
    report(&caller, command!["MESH", "LOAD"], &limit).await
}

/// Fetches a report that contains users' data, so the command goes through a client session and all its checks.
async fn report(caller: &Caller, mut command: Command, limit: &Limit) -> ApiResult<HttpResponse> {
    command.extend(limit.count.map(|count| count.to_string().into()));
    command.extend(limit.slowest.then(|| "SLOWEST".into()));
    json_response(caller.session(Database::ZERO).await?.call(command).await?)
}

pub fn json_response(reply: Reply) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().content_type("application/json").body(session::bytes(reply)?))
}
