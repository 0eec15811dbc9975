//! The slot maps: `CLUSTER SLOTS`, `SHARDS`, `NODES` and `REPLICAS`.
//!
//! Adjacent ranges with the same primary form one run. Addresses are those of the cluster and replica
//! ports, whichever port was asked, and are spelled as in `MOVED`. A node without an address is left
//! out.

use std::collections::BTreeMap;

use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_messages::client::Reply;
use keyval_messages::ownership::{Member, MemberState, Role};
use keyval_types::{MeshId, NodeId, Slot};

use super::roles::{Replica, Roles, is_offered};
use super::{host_and_port, node_hex};
use crate::errors;
use crate::view::View;

/// A run of slots, first and last.
type Run = (u16, u16);

/// A cluster port or a replica port, which clients take for a node of its own.
#[derive(Clone, Copy)]
pub(super) struct Endpoint<'a> {
    pub member: &'a Member,
    address: &'a str,
    is_replica_port: bool,
}

impl<'a> Endpoint<'a> {
    fn cluster_port(member: &'a Member) -> Self {
        Self { member, address: &member.node.addresses.cluster, is_replica_port: false }
    }

    fn of_replica(Replica { member, address, .. }: Replica<'a>) -> Self {
        Self { member, address, is_replica_port: address != member.node.addresses.cluster }
    }

    fn id(self, mesh: MeshId) -> String {
        endpoint_id(mesh, self.member.node.id, self.is_replica_port)
    }
}

/// The id of a replica port has the complement of the mesh's digits.
fn endpoint_id(mesh: MeshId, node: NodeId, is_replica_port: bool) -> String {
    node_hex(if is_replica_port { MeshId(!mesh.0) } else { mesh }, node)
}

/// `CLUSTER MYID`
pub(super) fn own_id(view: &View) -> String {
    let is_replica_port = Roles::of(view).is_some_and(|roles| roles.is_on_replica_port);
    endpoint_id(view.mesh().unwrap_or(MeshId(0)), view.me.node, is_replica_port)
}

/// `CLUSTER MYSHARDID`
pub(super) fn shard_id(view: &View) -> String {
    let primary = Roles::of(view).and_then(|roles| roles.own_primary());
    node_hex(view.mesh().unwrap_or(MeshId(0)), primary.map_or(view.me.node, |primary| primary.node.id))
}

/// The runs of slots in order, each with its primary.
fn runs(dictionary: &Dictionary) -> Vec<(Run, &Member)> {
    let mut runs: Vec<(Run, &Member)> = Vec::new();
    for (range, _) in dictionary.sharded() {
        let primary = dictionary.primary_of(range).and_then(|node| dictionary.member(node));
        let Some(primary) = primary.filter(|it| host_and_port(&it.node.addresses.cluster).is_some()) else { continue };
        let (Slot(first), Slot(last)) = range.slots(dictionary.sharded_ranges());
        match runs.last_mut() {
            Some((run, before)) if before.node.id == primary.node.id && run.1 + 1 == first => run.1 = last,
            _ => runs.push(((first, last), primary)),
        }
    }
    runs
}

pub(super) fn runs_by_node(published: &Published) -> BTreeMap<NodeId, Vec<Run>> {
    let mut by_node: BTreeMap<NodeId, Vec<Run>> = BTreeMap::new();
    for (run, primary) in runs(&published.dictionary) {
        by_node.entry(primary.node.id).or_default().push(run);
    }
    by_node
}

/// Builds the replies of a node that knows its mesh.
pub(super) struct Map<'a> {
    view: &'a View,
    published: &'a Published,
    dictionary: &'a Dictionary,
    roles: Roles<'a>,
}

impl<'a> Map<'a> {
    pub fn of(view: &'a View) -> Result<Self, Reply> {
        let (published, roles) = view.published.as_deref().zip(Roles::of(view)).ok_or_else(errors::joining)?;
        Ok(Self { view, published, dictionary: &published.dictionary, roles })
    }

    /// The endpoint with this id, as `CLUSTER NODES` spells it.
    pub fn find(&self, id: &[u8]) -> Result<Endpoint<'a>, Reply> {
        let cluster_ports = self.dictionary.roster.values().map(Endpoint::cluster_port);
        let mut endpoints = cluster_ports.chain(self.roles.replicas.iter().copied().map(Endpoint::of_replica));
        let unknown =
            || Reply::error(format!("ERR Unknown node {}", String::from_utf8_lossy(&id[..id.len().min(128)])));
        endpoints.find(|endpoint| endpoint.id(self.dictionary.mesh).as_bytes() == id).ok_or_else(unknown)
    }

    /// `CLUSTER SLOTS`
    pub fn slots(&self) -> Reply {
        let mut descriptions = Vec::new();
        for ((first, last), primary) in runs(self.dictionary) {
            let replicas = self.roles.replicas_of(primary.node.id).filter(|it| is_offered(self.dictionary, it.member));
            let endpoints = std::iter::once(Endpoint::cluster_port(primary)).chain(replicas.map(Endpoint::of_replica));
            let mut description = vec![Reply::Integer(first.into()), Reply::Integer(last.into())];
            description.extend(endpoints.filter_map(|endpoint| self.slot_node(endpoint)));
            descriptions.push(Reply::Array(description));
        }
        Reply::Array(descriptions)
    }

    fn slot_node(&self, endpoint: Endpoint<'_>) -> Option<Reply> {
        let (host, port) = host_and_port(endpoint.address)?;
        let id = Reply::text(endpoint.id(self.dictionary.mesh));
        Some(Reply::Array(vec![Reply::text(host), Reply::Integer(port.into()), id, Reply::Map(Vec::new())]))
    }

    /// `CLUSTER SHARDS`: each primary that has slots.
    pub fn shards(&self) -> Reply {
        let descriptions = runs_by_node(self.published).into_iter().filter_map(|(node, runs)| {
            let slots = runs.into_iter().flat_map(|(first, last)| [first, last]);
            let slots = Reply::Array(slots.map(|slot| Reply::Integer(slot.into())).collect());
            let mut nodes = vec![self.shard_node(Endpoint::cluster_port(self.dictionary.member(node)?), "master")?];
            let replicas = self.roles.replicas_of(node).map(Endpoint::of_replica);
            nodes.extend(replicas.filter_map(|replica| self.shard_node(replica, "replica")));
            Some(Reply::Map(vec![(Reply::text("slots"), slots), (Reply::text("nodes"), Reply::Array(nodes))]))
        });
        Reply::Array(descriptions.collect())
    }

    fn shard_node(&self, endpoint: Endpoint<'_>, role: &str) -> Option<Reply> {
        let (host, port) = host_and_port(endpoint.address)?;
        let health = if is_offered(self.dictionary, endpoint.member) { "online" } else { "fail" };
        let fields = [
            ("id", Reply::text(endpoint.id(self.dictionary.mesh))),
            ("port", Reply::Integer(port.into())),
            ("ip", Reply::text(host)),
            ("endpoint", Reply::text(host)),
            ("role", Reply::text(role)),
            ("replication-offset", Reply::Integer(self.roles.offset())),
            ("health", Reply::text(health)),
        ];
        Some(Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect()))
    }

    /// `CLUSTER NODES`: every drone, with or without slots, the asked node even if it is a witness, and the replica ports.
    pub fn nodes(&self) -> Reply {
        let by_node = runs_by_node(self.published);
        let me = self.view.me.node;
        let mut lines = Vec::new();
        for member in self.dictionary.roster.values().filter(|it| it.node.id == me || it.node.role == Role::Drone) {
            lines.extend(self.primary_line(member, by_node.get(&member.node.id).map_or(&[][..], |runs| runs)));
        }
        lines.extend(
            self.roles.replicas.iter().filter_map(|it| self.replica_line(Endpoint::of_replica(*it), it.primary)),
        );
        if self.view.member().is_none() {
            let (host, port) = host_and_port(&self.view.me.addresses.cluster).unwrap_or_default();
            lines.push(format!("{} {host}:{port}@0 myself,master - 0 0 0 connected", own_id(self.view)));
        }
        Reply::Verbatim(lines.into_iter().map(|line| line + "\n").collect())
    }

    /// `CLUSTER REPLICAS`: the lines of `CLUSTER NODES` for the replicas of a primary.
    pub fn replicas(&self, id: &[u8]) -> Result<Reply, Reply> {
        let Endpoint { member, is_replica_port, .. } = self.find(id)?;
        if is_replica_port {
            return Err(Reply::error("ERR The specified node is not a master"));
        }
        let replicas = self.roles.replicas_of(member.node.id).map(Endpoint::of_replica);
        Ok(Reply::Array(replicas.filter_map(|replica| self.replica_line(replica, member)).map(Reply::text).collect()))
    }

    fn is_asked(&self, endpoint: Endpoint<'_>) -> bool {
        endpoint.member.node.id == self.view.me.node && endpoint.is_replica_port == self.roles.is_on_replica_port
    }

    /// The id and the addresses, with which a line of `CLUSTER NODES` begins.
    fn line_start(&self, endpoint: Endpoint<'_>) -> Option<String> {
        let (host, port) = host_and_port(endpoint.address)?;
        let bus = host_and_port(&endpoint.member.node.addresses.peer).map_or(0, |(_, port)| port);
        Some(format!("{} {host}:{port}@{bus}", endpoint.id(self.dictionary.mesh)))
    }

    fn primary_line(&self, member: &Member, runs: &[Run]) -> Option<String> {
        let endpoint = Endpoint::cluster_port(member);
        // Some clients insist on connecting to every node that is not flagged `fail`.
        let is_gone = runs.is_empty() && !is_offered(self.dictionary, member);
        let (flags, link) = match member.standing {
            _ if self.is_asked(endpoint) => ("myself,master", "connected"),
            _ if is_gone => ("master,fail", "disconnected"),
            MemberState::Suspect => ("master,fail?", "disconnected"),
            _ => ("master", "connected"),
        };
        let mut line =
            format!("{} {flags} - 0 0 {} {link}", self.line_start(endpoint)?, self.dictionary.slots_changed().0);
        for (first, last) in runs {
            line += &if first == last { format!(" {first}") } else { format!(" {first}-{last}") };
        }
        Some(line)
    }

    fn replica_line(&self, endpoint: Endpoint<'_>, primary: &Member) -> Option<String> {
        let (flags, link) = match (self.is_asked(endpoint), is_offered(self.dictionary, endpoint.member)) {
            (true, _) => ("myself,slave", "connected"),
            (false, true) => ("slave", "connected"),
            (false, false) => ("slave,fail", "disconnected"),
        };
        let epoch = self.dictionary.slots_changed().0;
        let primary = node_hex(self.dictionary.mesh, primary.node.id);
        Some(format!("{} {flags} {primary} 0 0 {epoch} {link}", self.line_start(endpoint)?))
    }
}
