//! Hands the leadership to a voter that reaches more nodes (guard H3 in docs/internals/protocol.md).
//!
//! Only the commander sends the Raft log. A node that reaches every node but the commander would
//! keep routing by an old dictionary, and a commander with bad links would repair nothing in time.

use std::collections::{BTreeMap, BTreeSet};

use keyval_faults::planted::{self, Bug};
use keyval_messages::election::Membership;
use keyval_messages::ownership::{Member, Role};
use keyval_types::{Instant, NodeId};

use super::fitness::{Fitness, FitnessTable};
use crate::heartbeat::{SMALL_MESH, reconnect_time};
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;

/// For how many failure timeouts another voter must have been better connected. A node that has
/// just failed does not do so for all others at the same moment.
const PATIENCE_TIMEOUTS: u32 = 2;

/// What speaks against a node as the commander, worst first.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    /// The links that are reported as unusable. The doubts about a node that often stalls come and go, and would hide these.
    unusable_links: usize,
    doubted_links: usize,
    fitness: Fitness,
}

/// Watches whether another voter would be the better commander.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    /// Since when one has been, or since the last attempt to hand over.
    outdone_since: Option<Instant>,
    /// The nodes that this one has not reached since nobody did, and until when they may be
    /// reconnecting. The links to them speak against no voter.
    absent: BTreeMap<NodeId, Instant>,
    /// The voters that were asked to take over, and did not. The others get their turn first,
    /// because the best-connected voter may be one that the commander cannot reach.
    asked: BTreeSet<NodeId>,
}

impl Leadership {
    /// The voter to hand over to now, if any.
    pub fn successor(
        &mut self,
        now: Instant,
        me: NodeId,
        published: &Published,
        table: &FitnessTable,
    ) -> Option<NodeId> {
        let dictionary = &published.dictionary;
        // In a large mesh the nodes watch different links, so their doubts cannot be compared.
        if dictionary.roster.len() > SMALL_MESH || planted::is(Bug::CommanderStays) {
            return None;
        }
        self.note_absent_nodes(now, me, dictionary, table);
        let Some(better) = self.better_voter(me, published, table) else {
            self.outdone_since = None;
            self.asked.clear();
            return None;
        };
        let patience = dictionary.settings.timing.failure_timeout * PATIENCE_TIMEOUTS;
        if now.since(*self.outdone_since.get_or_insert(now)) < patience {
            return None;
        }
        // A learner gets a vote first, and is asked again soon.
        let is_voter = published.seats.voters.contains(&better);
        self.outdone_since = Some(if is_voter { now } else { now - patience * 3 / 4 });
        if !is_voter {
            return Some(better);
        }
        if self.asked.contains(&better) {
            self.asked.clear();
        }
        self.asked.insert(better);
        Some(better)
    }

    fn note_absent_nodes(&mut self, now: Instant, me: NodeId, dictionary: &Dictionary, table: &FitnessTable) {
        // A node whose answers are only late is not reconnecting, nor is one whose link is reported as broken.
        let is_unreached = |node: NodeId| {
            let link = table.link(me, node);
            table.is_doubted(me, node) && link.round_trip_ms.is_none() && link.commander == Fitness::Sound
        };
        self.absent.retain(|node, until| now < *until && is_unreached(*node));
        let nodes = || dictionary.roster.keys().copied();
        let is_absent = |node: &NodeId| nodes().all(|other| other == *node || table.is_doubted(other, *node));
        let until = now + reconnect_time(&dictionary.settings.timing);
        self.absent.extend(nodes().filter(|node| *node != me).filter(is_absent).map(|node| (node, until)));
    }

    fn better_voter(&self, me: NodeId, published: &Published, table: &FitnessTable) -> Option<NodeId> {
        let dictionary = &published.dictionary;
        let drawbacks = |node: NodeId| {
            let others = || dictionary.roster.keys().copied().filter(move |other| *other != node);
            let is_doubted = |other: &NodeId| !self.absent.contains_key(other) && table.is_doubted(node, *other);
            Drawbacks {
                unusable_links: others().filter(|other| table.link(node, *other).commander != Fitness::Sound).count(),
                doubted_links: others().filter(is_doubted).count(),
                fitness: table.node(node).commander,
            }
        };
        let own = drawbacks(me);
        if own == Drawbacks::default() {
            return None;
        }
        let Membership { voters, learners, .. } = &published.seats;
        let is_alive = |member: &Member| table.node(member.node.id).commander != Fitness::Down;
        // Only a learner can take over if the other voters are silent or witnesses.
        let others = || voters.iter().filter(|voter| **voter != me).filter_map(|voter| dictionary.member(*voter));
        let needs_learner = others().all(|member| member.node.role == Role::Witness || !is_alive(member))
            && others().any(|member| !is_alive(member));
        let seats = if needs_learner { learners } else { voters };
        let candidates = seats.iter().filter_map(|node| dictionary.member(*node)).filter(|member| {
            let node = &member.node;
            let stays = !member.drains && !dictionary.is_stopping(node.id);
            let is_present = is_alive(member) && !self.absent.contains_key(&node.id);
            node.role == Role::Drone && stays && is_present
        });
        let better = candidates.map(|member| member.node.id).filter(|node| drawbacks(*node) < own);
        // A hand-over has one failure timeout, so it is likelier to succeed over the faster link.
        better.min_by_key(|node| {
            let link = table.link(me, *node);
            (self.asked.contains(node), link.commander, drawbacks(*node), link.round_trip_ms)
        })
    }
}
