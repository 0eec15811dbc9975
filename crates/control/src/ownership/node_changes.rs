//! Operators' changes to a node's roster entry: whether it drains, whether it votes, its weight and its zone.
//!
//! The latest request for each attribute wins. A request is answered once it is committed; the moves that it causes follow later.

use keyval_dictionary::Published;
use keyval_dictionary::{Dictionary, check_placement_overrides, describe_weight_and_zone};
use keyval_messages::ownership::{Command, Member, PlacementOverrides, Role, VoterPreference};
use keyval_types::NodeId;

use super::drain;
use super::liveness::Liveness;
use super::roster::{Reply, Requester};

/// An operator's change to a node's drain state, vote, weight or zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NodeChange {
    /// Start a drain (true) or cancel it (false).
    Drain(bool),
    /// Promote the node to voter, or demote it.
    Vote(VoterPreference),
    /// Override the node's placement weight. None restores the weight from the node's own settings.
    Weight(Option<u32>),
    /// Override the node's zone. None restores the zone from the node's own settings.
    Zone(Option<String>),
}

impl NodeChange {
    /// Whether the roster already reflects the change.
    fn is_applied(&self, member: &Member) -> bool {
        match self {
            Self::Drain(leaves) => member.drains == *leaves,
            Self::Vote(franchise) => member.franchise == *franchise,
            Self::Weight(weight) => member.part.weight == *weight,
            Self::Zone(zone) => member.part.zone == *zone,
        }
    }

    fn is_same_kind(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    fn command(&self, member: &Member) -> Command {
        let node = member.node.id;
        match self {
            Self::Drain(drains) => Command::Drain { node, drains: *drains },
            Self::Vote(franchise) => Command::Enfranchise { node, franchise: *franchise },
            Self::Weight(weight) => {
                Command::Assign { node, part: PlacementOverrides { weight: *weight, ..member.part.clone() } }
            }
            Self::Zone(zone) => {
                Command::Assign { node, part: PlacementOverrides { zone: zone.clone(), ..member.part.clone() } }
            }
        }
    }

    /// Checks the preconditions of a change that is not applied yet.
    fn check(&self, member: &Member, published: &Published, liveness: &Liveness) -> Result<(), String> {
        match self {
            Self::Drain(true) => drain::may_drain(member, &published.dictionary, liveness)
                .and_then(|()| may_stop_voting(member, published)),
            Self::Drain(false) if drain::is_drained(member, &published.dictionary) => {
                Err(format!("{} holds no more ranges and is leaving; start another node instead", member.node.name))
            }
            Self::Vote(VoterPreference::Learns) => may_stop_voting(member, published),
            Self::Drain(false) | Self::Vote(_) | Self::Weight(_) | Self::Zone(_) => self.check_committable(member),
        }
    }

    /// Checks that the dictionary would accept the change. The node's roster entry may have changed since the operator requested
    /// it.
    fn check_committable(&self, member: &Member) -> Result<(), String> {
        match self {
            Self::Weight(weight) => check_placement_overrides(
                member,
                &PlacementOverrides { weight: *weight, ..PlacementOverrides::default() },
            ),
            Self::Zone(zone) => check_placement_overrides(
                member,
                &PlacementOverrides { zone: zone.clone(), ..PlacementOverrides::default() },
            ),
            Self::Drain(_) | Self::Vote(_) => Ok(()),
        }
    }

    /// Describes the result for the operator.
    fn describe(&self, dictionary: &Dictionary, node: NodeId) -> String {
        let name = dictionary.name_of(node);
        match (self, dictionary.member(node)) {
            (Self::Drain(_), _) => drain::describe_progress(dictionary, node),
            (_, None) => format!("node {node} is off the roster"),
            (Self::Weight(_) | Self::Zone(_), Some(member)) => format!("{name} {}", describe_weight_and_zone(member)),
            (Self::Vote(_), Some(member)) => match member.franchise {
                VoterPreference::Votes => {
                    format!("{name} becomes a voter as soon as it is reachable and has the whole log")
                }
                VoterPreference::Learns => format!("{name} does not vote; it keeps receiving the log as a learner"),
                VoterPreference::Any => format!("{name} votes if the mesh needs another voter"),
            },
        }
    }
}

/// Checks that a node may stop voting: another voter that can be the commander must remain.
fn may_stop_voting(member: &Member, published: &Published) -> Result<(), String> {
    let (node, name) = (member.node.id, &member.node.name);
    let can_lead = |other: &NodeId| {
        let other = published.dictionary.member(*other).filter(|other| other.node.id != node);
        other.is_some_and(|it| it.node.role == Role::Drone && !it.drains && it.franchise != VoterPreference::Learns)
    };
    if !published.seats.is_voter(node) || published.seats.voters.iter().any(can_lead) {
        return Ok(());
    }
    Err(format!("{name} is the only voter that can be the commander; promote another drone first"))
}

/// The operators' changes to nodes that are not committed yet.
#[derive(Debug, Default)]
pub(super) struct NodeChanges {
    changes: Vec<PendingChange>,
}

#[derive(Debug)]
struct PendingChange {
    node: NodeId,
    change: NodeChange,
    requesters: Vec<Requester>,
}

impl NodeChanges {
    /// Queues an operator's change to a node; `is_first` is false for a resent request. Returns the answer if it is known at once.
    pub fn receive(
        &mut self,
        requester: Requester,
        is_first: bool,
        (node, change): (NodeId, NodeChange),
        published: &Published,
        liveness: &Liveness,
    ) -> Option<Reply> {
        let dictionary = &published.dictionary;
        let Some(member) = dictionary.member(node) else {
            let is_over = change == NodeChange::Drain(true) && dictionary.gone.contains_key(&node);
            let over = || vec![format!("node {node} is off the roster already")];
            return Some((
                requester,
                if is_over { Ok(over()) } else { Err(format!("no node {node} is on the roster")) },
            ));
        };
        if !change.is_applied(member)
            && let Err(why) = change.check(member, published, liveness)
        {
            return Some((requester, Err(why)));
        }
        let known =
            self.changes.iter().position(|pending| pending.node == node && pending.change.is_same_kind(&change));
        if known.is_none() && !is_first {
            // The request was resent because its answer was lost. Answer it without queueing it again, which could undo a later
            // change.
            return Some((requester, Ok(vec![change.describe(dictionary, node)])));
        }
        let index = known.unwrap_or_else(|| {
            self.changes.push(PendingChange { node, change: change.clone(), requesters: Vec::new() });
            self.changes.len() - 1
        });
        let pending = &mut self.changes[index];
        if is_first {
            pending.change = change;
        }
        if !pending.requesters.contains(&requester) {
            pending.requesters.push(requester);
        }
        None
    }

    /// Removes the changes that are committed or have become impossible, and returns their answers.
    pub fn settle(&mut self, dictionary: &Dictionary) -> Vec<Reply> {
        let is_settled = |pending: &mut PendingChange| {
            let member = dictionary.member(pending.node);
            member.is_none_or(|member| {
                pending.change.is_applied(member) || pending.change.check_committable(member).is_err()
            })
        };
        let settled = self.changes.extract_if(.., is_settled);
        let answers = settled.flat_map(|pending| {
            let differs = dictionary.member(pending.node).filter(|member| !pending.change.is_applied(member));
            let refused = differs.and_then(|member| pending.change.check_committable(member).err());
            let result = refused.map_or_else(|| Ok(vec![pending.change.describe(dictionary, pending.node)]), Err);
            pending.requesters.into_iter().map(move |requester| (requester, result.clone()))
        });
        answers.collect()
    }

    /// The Raft command for the first pending change to a node that is still needed and valid.
    pub fn next(&self, dictionary: &Dictionary) -> Option<Command> {
        self.changes.iter().find_map(|pending| {
            let member = dictionary.member(pending.node).filter(|member| !pending.change.is_applied(member))?;
            pending.change.check_committable(member).ok().map(|()| pending.change.command(member))
        })
    }
}
