//! The released [`View`], whose health problems are texts, and the functions that take it.

#![allow(missing_docs)]

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_control::deprecated::{decode_problems, released_order};
use keyval_control::election::Published;
use keyval_control::event_log::EventLog;
use keyval_control::heartbeat::Leases;
use keyval_messages::client::Reply;
use keyval_messages::heartbeat::{FullNodes, Progress};
use keyval_messages::ownership::NodeDescriptor;
use keyval_messages::status::{Explanation, Location, Map, Nodes, Problem, Status, TlsStatus};
use keyval_types::{MeshId, NodeId, Now};

use super::{Action, Answer};

/// The state of a node from which it answers `MESH` commands.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub now: Now,
    pub me: &'a NodeDescriptor,
    pub published: Option<&'a Published>,
    pub leases: Option<&'a Leases>,
    pub ailing: &'a BTreeMap<NodeId, Vec<String>>,
    pub progress: Option<Progress>,
    pub full: &'a FullNodes,
    pub evicts: bool,
    pub asking: &'a [String],
    pub idle_meshes: &'a [MeshId],
    pub security_problems: &'a [Problem],
    pub tls: Option<&'a TlsStatus>,
    pub skewed_clocks: &'a BTreeMap<NodeId, i64>,
    pub chronicle: &'a EventLog,
}

impl View<'_> {
    fn read<T>(&self, read: impl FnOnce(&super::View<'_>) -> T) -> T {
        let ailing = self.ailing.iter().map(|(node, texts)| (*node, decode_problems(texts.clone()))).collect();
        read(&super::View {
            now: self.now,
            me: self.me,
            published: self.published,
            leases: self.leases,
            ailing: &ailing,
            progress: self.progress,
            forecast: None,
            full: self.full,
            evicts: self.evicts,
            asking: self.asking,
            idle_meshes: self.idle_meshes,
            security_problems: self.security_problems,
            data_size: None,
            notices: &[],
            tls: self.tls,
            skewed_clocks: self.skewed_clocks,
            chronicle: self.chronicle,
            clearance: super::Clearance::Admin,
        })
    }
}

/// Handles a `MESH` command. The arguments start with `MESH` itself.
pub fn answer(view: &View<'_>, words: &[Bytes]) -> Answer {
    match view.read(|view| super::dispatch(view, words)) {
        Action::Answer(answer) => answer,
        Action::ChangeGroups(change) => Answer::Order(released_order(change.to_order())),
    }
}

/// The reply to `MESH STATUS`.
pub fn status(view: &View<'_>) -> Status {
    view.read(super::status)
}

/// The reply to `MESH NODES`.
pub fn nodes(view: &View<'_>) -> Nodes {
    view.read(super::nodes)
}

/// The reply to `MESH MAP`.
///
/// # Errors
/// If the node belongs to no mesh.
pub fn map(view: &View<'_>) -> Result<Map, String> {
    view.read(super::map)
}

/// The reply to `MESH LOCATE`.
///
/// # Errors
/// If the node belongs to no mesh.
pub fn locate(view: &View<'_>, key: &[u8]) -> Result<Location, String> {
    view.read(|view| super::locate(view, key))
}

/// The reply to `MESH EXPLAIN`.
///
/// # Errors
/// If the node belongs to no mesh, or the subject is unknown.
pub fn explain(view: &View<'_>, what: &str) -> Result<Explanation, String> {
    view.read(|view| super::explain(view, what))
}

/// Whether `MESH WATCH` has events to return for this cursor.
pub fn has_new_events(view: &View<'_>, cursor: u64) -> bool {
    view.read(|view| super::has_new_events(view, cursor))
}

/// The reply to `MESH WATCH`.
pub fn watch_reply(view: &View<'_>, after: u64) -> Reply {
    view.read(|view| super::watch_reply(view, after))
}
