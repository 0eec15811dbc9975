//! The commander's verdict on each node and link (guards H1 to H9 in docs/internals/protocol.md).
//!
//! Each review begins with a new [`FitnessTable`], which the [`Examiner`] computes from the nodes'
//! reports. Placement, the steps and the commander's hand-over read that table, and no symptom. They
//! share one rule: a role moves only to a strictly fitter candidate. The table has a column for each
//! role, because a fault may matter to one and not to another: a node without an archive can command.
//!
//! The table decides what is worth doing, never what is safe. Whether a replica may be dropped or a
//! range recreated (guards G19, G22 and G24) is decided from `liveness` and `reports`.

mod examiner;
mod partitions;
mod probation;
mod slow_disks;

use std::collections::BTreeMap;
use std::fmt;

use keyval_dictionary::incidents::evidence::{ISOLATED, SLOW_ARCHIVE};
use keyval_messages::node::LinkSymptom;
use keyval_types::NodeId;

use crate::poor_links::{Link, link};

pub(super) use examiner::Examiner;
pub(super) use probation::MAX_WAIT_TIMEOUTS;

/// How well a node or a link can play a role, best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    #[default]
    Sound,
    /// It works, but far more slowly than the others.
    Slow,
    /// It works, but has failed lately.
    OnProbation,
    /// It holds up writes so much that it is dropped before its replacement has a copy.
    Blocking,
    /// It runs, but cannot do the work.
    CutOff,
    /// A node is gone. A link is down until it has reconnected after the absence of one of its ends.
    Down,
}

impl Fitness {
    /// Whether a replica is replaced only if that costs its range no copy, zone or host.
    pub fn is_impaired(self) -> bool {
        (Self::Slow..Self::CutOff).contains(&self)
    }
}

/// Why a node is dropped from its chains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Its usable links reach no majority. The symptom is None if nothing arrives at all.
    Isolated(Option<LinkSymptom>),
    FailedArchive,
    SlowArchive,
    KeepsFailing,
}

impl Fault {
    fn fitness(self) -> Fitness {
        match self {
            Self::Isolated(_) | Self::FailedArchive => Fitness::CutOff,
            Self::SlowArchive | Self::KeepsFailing => Fitness::Blocking,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Isolated(Some(symptom)) => write!(formatter, "{ISOLATED}: {symptom}"),
            Self::Isolated(None) => formatter.write_str(ISOLATED),
            Self::FailedArchive => formatter.write_str("its archive has failed"),
            Self::SlowArchive => formatter.write_str(SLOW_ARCHIVE),
            Self::KeepsFailing => formatter.write_str("it keeps failing"),
        }
    }
}

/// The verdict on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeFitness {
    /// An absent node that may return soon is not down yet, so that it keeps its share.
    pub replica: Fitness,
    pub head: Fitness,
    pub commander: Fitness,
    pub fault: Option<Fault>,
    /// The node reports trouble of its own, such as a disk that is filling up. It may be the next
    /// to fail, so no range leaves another node for its sake.
    pub is_ailing: bool,
    /// Its last failure began so recently that it can probably catch up.
    pub has_failed_lately: bool,
    /// The peers to which its links fail at the moment. None while the node is silent.
    doubts: Option<Vec<NodeId>>,
}

/// The verdict on one link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LinkFitness {
    /// For placement. The links of a node that is at fault count as sound, so that it does not push
    /// the heads off the nodes at their other ends.
    pub plan: Fitness,
    /// For replication. No replica joins across a link that is not sound.
    pub chain: Fitness,
    /// For the Raft log.
    pub commander: Fitness,
    /// Known for a link that is slow or late.
    pub round_trip_ms: Option<u32>,
}

/// The verdicts of one review.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FitnessTable {
    nodes: BTreeMap<NodeId, NodeFitness>,
    /// Only the links about which something is known.
    links: BTreeMap<Link, LinkFitness>,
}

impl FitnessTable {
    /// A node that has joined since the review counts as sound.
    pub fn node(&self, node: NodeId) -> &NodeFitness {
        static UNEXAMINED: NodeFitness = NodeFitness {
            replica: Fitness::Sound,
            head: Fitness::Sound,
            commander: Fitness::Sound,
            fault: None,
            is_ailing: false,
            has_failed_lately: false,
            doubts: None,
        };
        self.nodes.get(&node).unwrap_or(&UNEXAMINED)
    }

    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &NodeFitness)> {
        self.nodes.iter().map(|(node, fitness)| (*node, fitness))
    }

    pub fn link(&self, one: NodeId, other: NodeId) -> LinkFitness {
        self.links.get(&link(one, other)).copied().unwrap_or_default()
    }

    pub fn links(&self) -> impl Iterator<Item = (Link, LinkFitness)> {
        self.links.iter().map(|(link, fitness)| (*link, *fitness))
    }

    /// Whether either end says that a link fails at the moment. Nothing speaks for a link between two silent nodes.
    pub fn is_doubted(&self, one: NodeId, other: NodeId) -> bool {
        let doubts = |by: NodeId, about: NodeId| Some(self.node(by).doubts.as_ref()?.contains(&about));
        match (doubts(one, other), doubts(other, one)) {
            (None, None) => true,
            (first, second) => first == Some(true) || second == Some(true),
        }
    }

    /// How many links of a node are in doubt.
    pub fn doubted_links(&self, node: NodeId) -> usize {
        self.nodes.keys().filter(|other| **other != node && self.is_doubted(node, **other)).count()
    }
}
