//! The JSON API under `/api`. Every handler takes a [`caller::Caller`], which exists only for a request that may use the API.

mod actions;
mod caller;
mod error;
mod history;
mod keys;
mod mesh;
mod removal;
mod search;
mod session;
mod values;

use std::net::SocketAddr;
use std::sync::Arc;

use actix::Addr;
use actix_web::web::{self, JsonConfig, QueryConfig, ServiceConfig};
use tokio::sync::Semaphore;

use super::routes::readable;
use crate::actors::client::gateway::Gateway;
use crate::actors::state::node::Node;

use error::ApiError;

/// The most client sessions that the API has open at once. This bounds memory, because each may buffer a large reply.
const MAX_SESSIONS: usize = 8;

const MAX_BODY_BYTES: usize = 32 << 10;

/// What all handlers share.
pub struct Backend {
    pub node: Arc<Node>,
    gateways: Vec<Addr<Gateway>>,
    sessions: Arc<Semaphore>,
}

impl Backend {
    pub fn new(node: Arc<Node>, gateways: Vec<Addr<Gateway>>) -> Self {
        Self { node, gateways, sessions: Arc::new(Semaphore::new(MAX_SESSIONS)) }
    }
}

/// The connection on which a request arrived.
#[derive(Clone, Copy, Debug)]
pub struct Connection {
    pub from: SocketAddr,
    pub local: SocketAddr,
    /// `tls.require_client_cert` is set, and the client sent none.
    pub lacks_certificate: bool,
}

pub fn configure(config: &mut ServiceConfig) {
    config
        .app_data(JsonConfig::default().limit(MAX_BODY_BYTES).error_handler(|error, _| ApiError::from(error).into()))
        .app_data(QueryConfig::default().error_handler(|error, _| ApiError::invalid(error).into()))
        .service(readable("/info", mesh::info))
        .service(readable("/status", mesh::status))
        .service(readable("/nodes", mesh::nodes))
        .service(readable("/map", mesh::map))
        .service(readable("/groups", mesh::groups))
        .service(readable("/memory", mesh::memory))
        .service(readable("/events", mesh::events))
        .service(readable("/incidents", mesh::incidents))
        .service(readable("/explain", mesh::explain))
        .service(readable("/activity", mesh::activity))
        .service(readable("/history", history::chart))
        .service(readable("/node", history::node))
        .service(readable("/slowlog", mesh::slow_log))
        .service(readable("/hotkeys", mesh::hot_keys))
        .service(readable("/prefixes", mesh::prefixes))
        .service(readable("/load", mesh::load))
        .service(readable("/keys", keys::search))
        .service(readable("/key", keys::describe))
        .service(readable("/value", values::page))
        .service(readable("/element", values::element))
        .service(readable("/indexes", search::indexes))
        .service(readable("/search", search::search))
        .service(web::resource("/key/delete").post(keys::delete))
        .service(web::resource("/key/ttl").post(keys::set_ttl))
        .service(web::resource("/actions/preview").post(actions::preview))
        .service(web::resource("/actions/apply").post(actions::apply))
        .default_service(web::to(|| async { Err::<String, _>(ApiError::not_found("the API has no such path")) }));
}
