//! Applies roster commands: admissions, status changes, deaths, drains and removals.
//!
//! A node that returns with a higher incarnation proves that the previous one is dead (guard G22 in docs/internals/protocol.md), so its
//! admission records that death. A dead incarnation is never admitted again (guard G24), and neither is a removed node.

use std::collections::BTreeSet;

use super::successor::name_suffixes;
use crate::dictionary::{Dictionary, RemovedNode};
use keyval_messages::events::{Event, EventKind};
use keyval_messages::ownership::{
    Cause, Member, MemberState, NodeDescriptor, PlacementOverrides, Role, VoterPreference,
};
use keyval_types::{FeatureLevel, Incarnation, NodeId};

/// The most nodes on a roster. This is far above any expected mesh, and keeps a flood of join requests from growing the log.
pub const MAX_NODES: usize = 1_000;

/// How many removed nodes the dictionary remembers, in order to refuse their ids if they try to rejoin.
pub const MAX_GONE: usize = 1_000;

/// The longest name, zone, host or address of a node, in bytes.
const MAX_TEXT: usize = 255;

/// The largest placement weight, which sets a node's share of the ranges.
const MAX_WEIGHT: u32 = 10_000;

type Outcome = Result<Vec<Event>, String>;

impl Dictionary {
    /// Checks that a node may be admitted with these details.
    ///
    /// # Errors
    /// The reason for the operator, if the node cannot be admitted with this id and incarnation.
    pub fn check_admission(&self, candidate: &NodeDescriptor) -> Result<(), String> {
        let id = candidate.id;
        check_texts(candidate)?;
        if let Some(gone) = self.gone.get(&id) {
            return Err(format!(
                "node {id} was removed from this mesh (dictionary version {}); start it with an empty data directory to join as a new node",
                gone.version
            ));
        }
        let Some(member) = self.roster.get(&id) else {
            return match self.roster.len() {
                MAX_NODES.. => Err(format!("the roster is full: {MAX_NODES} nodes")),
                _ => Ok(()),
            };
        };
        if candidate.incarnation < member.node.incarnation {
            return Err(format!(
                "node {id} is on the roster with a later incarnation ({} > {}): another process has this identity; was a data directory copied?",
                member.node.incarnation, candidate.incarnation
            ));
        }
        if member.dead.is_some_and(|dead| candidate.incarnation <= dead) {
            return Err(format!(
                "node {id} was declared dead (incarnation {}); it must restart",
                candidate.incarnation
            ));
        }
        Ok(())
    }

    /// The nodes that the mesh removed automatically, after `node_expiry` or because a new node took over their name and address.
    /// They may join again as new nodes.
    pub fn expired(&self) -> &BTreeSet<NodeId> {
        &self.expired
    }

    /// Whether the node's roster entry matches the details that it announces.
    pub fn matches_roster(&self, candidate: &NodeDescriptor) -> bool {
        self.roster.get(&candidate.id).is_some_and(|member| member.node == self.as_listed(candidate))
    }

    pub(super) fn admit(&mut self, candidate: &NodeDescriptor) -> Outcome {
        self.check_admission(candidate)?;
        let node = self.as_listed(candidate);
        let known = self.roster.get(&node.id);
        if known.is_some_and(|member| member.node == node) {
            return Err(format!("{} is already on the roster with these details", node.name));
        }
        let text = match known {
            None => {
                format!("{} admitted as {}; peers reach it at {}", node.name, role_name(node.role), node.addresses.peer)
            }
            Some(member) if member.node.incarnation == node.incarnation => {
                format!("{} changed its announced details; peers reach it at {}", node.name, node.addresses.peer)
            }
            Some(_) => format!("{} has restarted; the data that it had in memory is gone", node.name),
        };
        let event = self.event(EventKind::NodeAdmitted, Some(node.id), Vec::new(), text);
        let free = self.free_index();
        match self.roster.get_mut(&node.id) {
            None => {
                let member = Member::new(free, node, MemberState::Joining);
                self.roster.insert(member.node.id, member);
            }
            Some(member) => {
                if node.incarnation > member.node.incarnation {
                    member.dead = member.dead.max(Some(member.node.incarnation));
                    member.standing = MemberState::Joining;
                }
                member.node = node;
            }
        }
        Ok(vec![event])
    }

    pub(super) fn set_standing(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        standing: MemberState,
        evidence: &str,
    ) -> Outcome {
        let member = self.roster.get(&id).ok_or_else(|| format!("node {id} is not on the roster"))?;
        let name = member.node.name.clone();
        if member.node.incarnation != incarnation {
            return Err(format!("{name} is running as incarnation {} now, not {incarnation}", member.node.incarnation));
        }
        if member.is_dead() && standing == MemberState::Up {
            return Err(format!("this incarnation of {name} was declared dead"));
        }
        if member.standing == standing {
            return Err(format!("{name} is {standing} already"));
        }
        let kind = match standing {
            MemberState::Suspect => EventKind::NodeSuspect,
            MemberState::Joining | MemberState::Up | MemberState::Draining => EventKind::NodeUp,
        };
        let text = format!("{name} is {standing}: {evidence}");
        let event = self.event(kind, Some(id), Vec::new(), text);
        self.roster.get_mut(&id).expect("looked up above").standing = standing;
        Ok(vec![event])
    }

    pub(super) fn declare_dead(&mut self, id: NodeId, incarnation: Incarnation, cause: &Cause) -> Outcome {
        let member = self.roster.get(&id).ok_or_else(|| format!("node {id} is not on the roster"))?;
        let name = member.node.name.clone();
        if incarnation > member.node.incarnation {
            return Err(format!("{name} has no incarnation {incarnation}, only {}", member.node.incarnation));
        }
        if member.dead >= Some(incarnation) {
            return Err(format!("{name} in incarnation {incarnation} is already known to have exited"));
        }
        let text = match cause {
            Cause::Expired(_) => {
                format!("{name} was silent for too long and is declared dead; its in-memory data is considered lost")
            }
            Cause::Dropped(_) => {
                format!("{name} has exited, according to the operator; its in-memory data is considered lost")
            }
            _ => format!("{name} has exited; its in-memory data is lost"),
        };
        let event = self.event(EventKind::NodeLost, Some(id), Vec::new(), text);
        let member = self.roster.get_mut(&id).expect("looked up above");
        member.dead = Some(incarnation);
        // A dead node stays suspect until it returns with a new incarnation.
        if member.is_dead() {
            member.standing = MemberState::Suspect;
        }
        Ok(vec![event])
    }

    pub(super) fn remove(&mut self, id: NodeId, cause: &Cause) -> Outcome {
        let member = self.roster.get(&id).ok_or_else(|| format!("node {id} is not on the roster"))?;
        let name = member.node.name.clone();
        let incarnation = member.node.incarnation;
        if !member.is_dead() && self.is_in_any_chain(id, incarnation) {
            let tally = self.replica_counts(id);
            return Err(format!(
                "{name} still holds {} ranges and is not known to have exited",
                tally.held + tally.loading
            ));
        }
        if self.roster.len() == 1 {
            return Err(format!("{name} is the last node of the mesh"));
        }
        let text = match cause {
            Cause::Dropped(_) => format!("{name} is off the roster: dropped by the operator"),
            Cause::Drained(_) => format!("{name} is off the roster: it has finished draining"),
            Cause::Restarted(_) => format!("{name} is off the roster: a new node has its name and address"),
            _ if self.is_stopping(id) => format!("{name} is off the roster: it has stopped and not returned"),
            _ => format!("{name} is off the roster: absent for longer than node_expiry"),
        };
        let event = self.event(EventKind::NodeRemoved, Some(id), Vec::new(), text);
        self.pass_name_to_successor(id);
        self.roster.remove(&id);
        if matches!(cause, Cause::Expired(_) | Cause::Restarted(_)) {
            self.expired.insert(id);
        }
        self.gone.insert(id, RemovedNode { incarnation, version: self.version.next() });
        if self.gone.len() > MAX_GONE {
            let (&oldest, _) =
                self.gone.iter().min_by_key(|(_, gone)| gone.version).expect("the map is over its limit");
            self.gone.remove(&oldest);
            self.expired.remove(&oldest);
        }
        Ok(vec![event])
    }

    pub(super) fn drain(&mut self, id: NodeId, drains: bool) -> Outcome {
        let member = self.roster.get_mut(&id).ok_or_else(|| format!("node {id} is not on the roster"))?;
        let name = member.node.name.clone();
        if member.drains == drains {
            return Err(format!("{name} is already set to {}", if drains { "leave" } else { "stay" }));
        }
        member.drains = drains;
        let tally = self.replica_counts(id);
        let text = match drains {
            true => {
                format!(
                    "{name} is draining: its {} ranges move to other drones, then it leaves",
                    tally.held + tally.loading
                )
            }
            false => format!("{name} stays: its drain is cancelled"),
        };
        Ok(vec![self.event(EventKind::NodeDraining, Some(id), Vec::new(), text)])
    }

    pub(super) fn assign(&mut self, id: NodeId, part: &PlacementOverrides) -> Outcome {
        let member = self.roster.get_mut(&id).ok_or_else(|| format!("node {id} is not on the roster"))?;
        let name = member.node.name.clone();
        if member.part == *part {
            return Err(format!("{name} already has this weight and zone"));
        }
        check_placement_overrides(member, part)?;
        member.part.clone_from(part);
        let text = format!("{name} {}", describe_weight_and_zone(member));
        Ok(vec![self.event(EventKind::SettingChanged, Some(id), Vec::new(), text)])
    }

    pub(super) fn set_franchise(&mut self, id: NodeId, franchise: VoterPreference) -> Outcome {
        let member = self.roster.get_mut(&id).ok_or_else(|| format!("node {id} is not on the roster"))?;
        let name = member.node.name.clone();
        if member.franchise == franchise {
            return Err(format!("{name} already has this voting preference"));
        }
        member.franchise = franchise;
        let text = match franchise {
            VoterPreference::Any => format!("{name} votes if the mesh needs another voter"),
            VoterPreference::Votes => format!("{name} is promoted to voter"),
            VoterPreference::Learns => format!("{name} is demoted to non-voter"),
        };
        Ok(vec![self.event(EventKind::SeatsChanged, Some(id), Vec::new(), text)])
    }

    /// The candidate as the roster lists it. Its name is unique there, so that operators can tell nodes apart.
    fn as_listed(&self, candidate: &NodeDescriptor) -> NodeDescriptor {
        let mut node = candidate.clone();
        let taken = |name: &str| self.roster.values().any(|m| m.node.id != candidate.id && m.node.name == name);
        let longer = name_suffixes(candidate.id).map(|suffix| format!("{}{suffix}", candidate.name));
        let given = self.roster.get(&candidate.id).map(|member| &member.node.name);
        if let Some(kept) = longer.iter().find(|name| given == Some(name)) {
            // A node whose name got a suffix to make it unique keeps that suffix, even if the node that it clashed with has left.
            node.name.clone_from(kept);
        } else if taken(&node.name) {
            node.name = longer.iter().find(|name| !taken(name)).expect("ids differ").clone();
        }
        // `shares` (the node uses a shared archive) may change only with a restart. Older builds ignore the field, and all nodes
        // must agree on whether this command changed the roster entry.
        if let Some(known) = self.roster.get(&node.id).filter(|known| known.node.incarnation == node.incarnation) {
            node.shares = known.node.shares;
        }
        // Older builds ignore the host too. Once the level has risen, each node announces itself again.
        if self.feature_level() < FeatureLevel::HOSTS {
            node.host.clear();
        }
        node
    }

    fn free_index(&self) -> u16 {
        let mut taken: Vec<u16> = self.roster.values().map(|member| member.index).collect();
        taken.sort_unstable();
        let free = taken.iter().enumerate().find(|(position, index)| *position != **index as usize);
        free.map_or(taken.len(), |(position, _)| position) as u16
    }
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Drone => "drone",
        Role::Witness => "witness",
    }
}

/// Validates and bounds the details that a joining node sends, before they are replicated to all nodes.
fn check_texts(candidate: &NodeDescriptor) -> Result<(), String> {
    let addresses = &candidate.addresses;
    let texts = [
        ("name", &candidate.name),
        ("zone", &candidate.zone),
        ("host", &candidate.host),
        ("peer address", &addresses.peer),
        ("client address", &addresses.client),
        ("cluster address", &addresses.cluster),
        ("console address", &addresses.console),
    ];
    for (what, text) in texts {
        check_text(what, text)?;
    }
    if candidate.name.is_empty() || addresses.peer.is_empty() {
        return Err("a node needs a name and a peer address".into());
    }
    if candidate.id.0 == 0 {
        return Err("a node's id is never zero".into());
    }
    // A witness holds no ranges, and announces a weight of zero.
    if candidate.role == Role::Witness { Ok(()) } else { check_weight(candidate.weight) }
}

fn check_text(what: &str, text: &str) -> Result<(), String> {
    if text.len() > MAX_TEXT || text.chars().any(|letter| letter.is_control() || letter.is_whitespace()) {
        return Err(format!("the node's {what} is longer than {MAX_TEXT} bytes, or contains whitespace"));
    }
    Ok(())
}

fn check_weight(weight: u32) -> Result<(), String> {
    if (1..=MAX_WEIGHT).contains(&weight) {
        return Ok(());
    }
    Err(format!("node.weight is {weight}, but must be from 1 to {MAX_WEIGHT}"))
}

/// Checks that an operator may override a node's weight and zone with these values.
///
/// # Errors
/// The reason for the operator, if the node is a witness or a value is invalid.
pub fn check_placement_overrides(member: &Member, part: &PlacementOverrides) -> Result<(), String> {
    if member.node.role == Role::Witness {
        return Err(format!("{} is a witness and holds no data, so weight and zone do not apply", member.node.name));
    }
    check_weight(part.weight.unwrap_or(member.node.weight))?;
    check_text("zone", part.zone.as_deref().unwrap_or_default())
}

/// Describes a node's weight and zone, and where each was set.
pub fn describe_weight_and_zone(member: &Member) -> String {
    let source = |is_override: bool| if is_override { "set by an operator" } else { "from its own settings" };
    let zone = if member.zone().is_empty() { "no zone".to_owned() } else { format!("zone {}", member.zone()) };
    format!(
        "has weight {} ({}) and is in {zone} ({}); ranges move accordingly",
        member.weight(),
        source(member.part.weight.is_some()),
        source(member.part.zone.is_some())
    )
}
