//! Chooses the node that Sentinel clients are given as their primary.
//!
//! Clients drop their connections when the answer changes. So the choice is recorded in the dictionary, and holds on every node for as
//! long as the chosen drone is healthy and is not stopping. Until the next one is recorded, all nodes name the healthy drone with the lowest index. The
//! commander also records another drone if that has headed most of the traffic for long (`keyval_control::following`).

use std::cmp::Reverse;
use std::sync::Arc;

use keyval_dictionary::Published;
use keyval_messages::config::ConfigChange;
use keyval_messages::ownership::{Member, MemberState, Role};
use keyval_types::NodeId;

use crate::cluster::host_and_port;

/// The runtime parameter that holds the primary's node name. Nodes without `SENTINEL` store it like any parameter without effect.
const RECORD: &str = "sentinel-primary";

/// The runtime parameter that is set once a client has asked for a primary.
const IN_USE: &str = "sentinel-clients";

/// The healthy drones.
#[derive(Debug)]
pub struct Roles<'a> {
    /// The one that clients connect to.
    pub primary: &'a Member,
    /// The others.
    pub replicas: Vec<&'a Member>,
}

impl<'a> Roles<'a> {
    /// The roles as node `me` reports them. None if it is joining or cut off, or if no drone is healthy.
    pub fn of(published: &'a Published, me: NodeId) -> Option<Self> {
        let dictionary = &published.dictionary;
        if !is_informed(published, me) {
            return None;
        }
        let mut healthy: Vec<&Member> = dictionary.roster.values().filter(|member| is_healthy(member)).collect();
        // While all of them stop, clients may as well use them to the end.
        let stays = |member: &&Member| !dictionary.is_closing(member.node.id);
        if healthy.iter().any(stays) {
            healthy.retain(stays);
        }
        healthy.sort_by_key(|member| (Some(&member.node.name) != recorded(published), member.index));
        let (primary, replicas) = healthy.split_first()?;
        Some(Self { primary, replicas: replicas.to_vec() })
    }
}

/// The state that node `me` answers from. Its own observations decide only whether it answers. They never change the primary, because
/// they differ between nodes and may be revised.
pub fn basis(adopted: Arc<Published>, observed: Arc<Published>, me: NodeId) -> Arc<Published> {
    if is_informed(&observed, me) { adopted } else { observed }
}

/// The change that this node should propose, if any. A mesh records its primary only once some node `was_asked` for one.
///
/// Only the commander writes the record, because another node's dictionary may be out of date.
pub fn pending_record(published: &Published, primary: &Member, was_asked: bool) -> Option<ConfigChange> {
    if !is_in_use(published) {
        return first_use(published).filter(|_| was_asked);
    }
    let name = &primary.node.name;
    (published.commanding && recorded(published) != Some(name)).then(|| record_of(name))
}

/// The change that makes the node with this name the primary.
pub fn record_of(name: &str) -> ConfigChange {
    remember(RECORD, name)
}

/// The changes for `SENTINEL FAILOVER`, which prefers the drone with the most replicas. None if no other drone is healthy.
pub(super) fn failover(published: &Published, roles: &Roles<'_>) -> Option<Vec<ConfigChange>> {
    let held = |member: &Member| published.dictionary.replica_counts(member.node.id).held;
    let next = roles.replicas.iter().min_by_key(|member| (Reverse(held(member)), member.index))?;
    Some(first_use(published).into_iter().chain([record_of(&next.node.name)]).collect())
}

/// The primary as node `me` reports it. None unless the mesh has Sentinel clients.
pub fn primary_in_use(published: &Published, me: NodeId) -> Option<NodeId> {
    Roles::of(published, me).filter(|_| is_in_use(published)).map(|roles| roles.primary.node.id)
}

/// The change that records that the mesh has Sentinel clients. None if that is recorded.
pub fn first_use(published: &Published) -> Option<ConfigChange> {
    (!is_in_use(published)).then(|| remember(IN_USE, "yes"))
}

pub(super) fn is_in_use(published: &Published) -> bool {
    published.dictionary.config.remembered.contains_key(IN_USE)
}

fn remember(name: &str, value: &str) -> ConfigChange {
    ConfigChange::Remember { name: name.into(), value: value.into() }
}

fn recorded(published: &Published) -> Option<&String> {
    published.dictionary.config.remembered.get(RECORD)
}

fn is_healthy(member: &Member) -> bool {
    let is_up = member.standing == MemberState::Up && !member.drains && !member.is_dead();
    is_up && member.node.role == Role::Drone && host_and_port(&member.node.addresses.client).is_some()
}

/// Whether the node is admitted and reaches a majority of the voters, so that its dictionary is current.
fn is_informed(published: &Published, me: NodeId) -> bool {
    let member = |node| published.dictionary.member(node);
    let is_admitted = member(me).is_some_and(|me| me.serves() && me.standing != MemberState::Joining);
    let is_reachable = |voter: &&NodeId| member(**voter).is_some_and(|it| it.standing != MemberState::Suspect);
    let voters = &published.seats.voters;
    is_admitted && voters.iter().filter(is_reachable).count() * 2 > voters.len()
}
