//! Computes which drones should replicate each range, with as few moves as possible.
//!
//! Each drone gets a quota of replicas and of heads in proportion to its weight, to within one range, unless spreading replicas
//! over zones and hosts (`domains`) requires otherwise. Replicas stay where they are if they fit the quotas. A head that must move goes to the head of
//! an adjacent range if possible, because the slot maps sent to clients list runs of slots. Otherwise a consistent hash ring
//! orders the candidates (Karger et al., STOC 1997; bounded loads after Mirrokni et al., 2016).
//!
//! [`plan`] is a pure function of the eligible drones and the current replicas. Planning again after each move converges on the same
//! result, so a new commander needs no state from the old one. The `ownership` state machine decides when each move is safe.
//!
//! `by_load` builds on this for a mesh with large or busy key groups or pinned databases, and for heads that follow their clients.
//! `copysets` does for a mesh with shards, or `few_chains` while a link is poor.

mod by_load;
mod copysets;
mod domains;
mod few_chains;
mod heads;
mod quotas;
mod replicas;
mod ring;
mod shares;
#[cfg(test)]
mod tests;

use keyval_messages::ownership::Member;
use keyval_types::NodeId;

pub(crate) use by_load::{plan_by_load, plan_small};
pub(crate) use copysets::plan_copysets;
use domains::Domains;
pub(crate) use domains::count_domains;
pub(crate) use few_chains::plan_with_few_chains;
use quotas::{Quotas, Weights};
use ring::Ring;
pub use shares::shares;

/// A drone that is eligible to hold ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Drone {
    /// The drone's id.
    pub node: NodeId,
    /// The drone's share of the ranges, relative to the other weights.
    pub weight: u32,
    /// The drone's zone, or empty for none.
    pub zone: String,
    /// The drone's host, or empty if it is unknown.
    pub host: String,
}

impl From<&Member> for Drone {
    fn from(member: &Member) -> Self {
        let node = &member.node;
        Self { node: node.id, weight: member.weight(), zone: member.zone().to_owned(), host: node.host.clone() }
    }
}

/// The current replicas of one range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CurrentReplicas {
    /// The replicas that are not leaving, head first. Drones that are missing from [`PlacementInput::drones`] are ignored.
    pub holders: Vec<NodeId>,
    /// Leaving and former replicas. They still have a copy, so they are preferred when the range needs a new replica.
    pub traces: Vec<NodeId>,
}

/// The drones, replication factor and current replicas from which [`plan`] computes a placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementInput {
    /// The drones that are eligible to hold ranges.
    pub drones: Vec<Drone>,
    /// The replication factor. If there are fewer drones than this, each holds every range.
    pub factor: usize,
    /// The current replicas, indexed by range.
    pub present: Vec<CurrentReplicas>,
}

/// Returns the target replicas of each range, head first. The lists are empty if there are no drones.
pub fn plan(input: &PlacementInput) -> Vec<Vec<NodeId>> {
    let drones = sorted(&input.drones);
    if drones.is_empty() {
        return vec![Vec::new(); input.present.len()];
    }
    let weights = Weights::of(&drones);
    Draft::new(input, drones, &weights).complete()
}

/// Returns each range's head, as balanced as hand-overs between the current replicas allow. None for
/// a range without an eligible replica.
pub(crate) fn plan_hand_overs(input: &PlacementInput) -> Vec<Option<NodeId>> {
    let drones = sorted(&input.drones);
    let weights = Weights::of(&drones);
    let mut draft = Draft::new(input, drones, &weights);
    draft.hand_over_surplus();
    draft.ranges.iter().map(|range| Some(draft.drones[range.head?].node)).collect()
}

fn sorted(drones: &[Drone]) -> Vec<Drone> {
    let mut drones = drones.to_vec();
    drones.sort_by_key(|drone| drone.node);
    drones.dedup_by_key(|drone| drone.node);
    drones
}

/// A plan under construction. Drones are identified by their index in `drones`.
struct Draft {
    /// The eligible drones, sorted by id.
    drones: Vec<Drone>,
    domains: Domains,
    /// How many ranges each drone should hold and head.
    quotas: Quotas,
    /// The consistent hash ring, which orders the candidate drones for each range.
    ring: Ring,
    /// The replicas per range: the replication factor, or the number of drones if that is less.
    factor: usize,
    /// The assignment so far, indexed by range.
    ranges: Vec<Range>,
    /// How many ranges each drone heads, as planned so far.
    headed: Vec<usize>,
    /// How many ranges each drone holds, as planned so far.
    held: Vec<usize>,
}

/// The assignment of one range in a [`Draft`].
struct Range {
    head: Option<usize>,
    /// All replicas, including the head.
    holders: Vec<usize>,
    /// The replicas before this plan.
    had: Vec<usize>,
    traces: Vec<usize>,
}

impl Draft {
    fn new(input: &PlacementInput, drones: Vec<Drone>, weights: &Weights) -> Self {
        let index_of = |node: &NodeId| drones.binary_search_by_key(node, |drone| drone.node).ok();
        let range = |present: &CurrentReplicas| {
            let holders: Vec<usize> = present.holders.iter().filter_map(index_of).collect();
            let traces = present.traces.iter().filter_map(index_of).collect();
            Range { head: holders.first().copied(), had: holders.clone(), holders, traces }
        };
        let ranges: Vec<Range> = input.present.iter().map(range).collect();
        let count = |picked: &dyn Fn(&Range) -> Vec<usize>| {
            let mut counts = vec![0; drones.len()];
            ranges.iter().flat_map(picked).for_each(|drone| counts[drone] += 1);
            counts
        };
        let headed = count(&|range| range.head.into_iter().collect());
        let held = count(&|range| range.holders.clone());
        let factor = input.factor.clamp(1, drones.len());
        let domains = Domains::of(&drones, factor);
        let quotas = Quotas::new(weights, &domains, factor, ranges.len(), &held, &headed);
        let ring = Ring::new(&drones);
        Self { drones, domains, quotas, ring, factor, ranges, headed, held }
    }

    fn complete(mut self) -> Vec<Vec<NodeId>> {
        self.assign_heads();
        self.assign_replicas();
        let named = |range: &Range| {
            let head = range.head.into_iter();
            let others = range.holders.iter().copied().filter(|drone| Some(*drone) != range.head);
            head.chain(others).map(|drone| self.drones[drone].node).collect()
        };
        self.ranges.iter().map(named).collect()
    }

    fn add_replica(&mut self, range: usize, drone: usize) {
        assert!(!self.ranges[range].holders.contains(&drone), "a drone holds a range once");
        self.ranges[range].holders.push(drone);
        self.held[drone] += 1;
    }

    fn remove_replica(&mut self, range: usize, drone: usize) {
        self.ranges[range].holders.retain(|replica| *replica != drone);
        self.held[drone] -= 1;
    }
}
