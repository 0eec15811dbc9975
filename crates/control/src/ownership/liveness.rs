//! The commander's view of which nodes are reachable, built from the failure detector's reports since its election.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_messages::node::HealthProblem;
use keyval_messages::ownership::{Chain, Member, MemberState, Replica, Role};
use keyval_types::{Incarnation, Instant, NodeId, Version};

use super::fitness::{Fault, Fitness, FitnessTable};
use super::reports::NodeIncarnation;

/// The failure detector's reports during one term.
#[derive(Debug)]
pub(super) struct Liveness {
    /// The commander itself, which always counts as reachable.
    me: NodeIncarnation,
    /// When this commander first saw each node on the roster. A node without a report counts as absent from then on.
    listed: BTreeMap<NodeId, Instant>,
    /// The latest report about each node.
    statuses: BTreeMap<NodeId, NodeStatus>,
    /// The newest incarnation of each node that was silent for so long that it must have stopped serving (G24). This is final.
    expired: BTreeMap<NodeId, Incarnation>,
    /// The problems in each node's last heartbeat.
    problems: BTreeMap<NodeId, Vec<HealthProblem>>,
    /// The incarnation that sent that heartbeat.
    reporters: BTreeMap<NodeId, Incarnation>,
    /// For the nodes that report it, the newest dictionary version whose replicas each has indexed.
    indexed: BTreeMap<NodeId, Version>,
    /// The verdicts of the last review.
    pub fitness: FitnessTable,
}

/// Why a node is suspected.
#[derive(Clone, Debug)]
pub(super) struct FailureReport {
    /// The missed heartbeats and failed probes, for operators.
    pub evidence: String,
    /// The process appears to have exited, so it will not return with its memory.
    pub gone: bool,
    /// The node is reachable, but too unhealthy to do its work.
    pub reachable: bool,
}

/// The failure detector's latest report about one node.
#[derive(Debug)]
struct NodeStatus {
    incarnation: Incarnation,
    since: Instant,
    /// None unless the node is suspected.
    failure: Option<FailureReport>,
}

impl Liveness {
    pub fn new(me: NodeIncarnation) -> Self {
        Self {
            me,
            listed: BTreeMap::new(),
            statuses: BTreeMap::new(),
            expired: BTreeMap::new(),
            problems: BTreeMap::new(),
            reporters: BTreeMap::new(),
            indexed: BTreeMap::new(),
            fitness: FitnessTable::default(),
        }
    }

    /// Records when each node first appeared on the roster.
    pub fn on_roster(&mut self, now: Instant, dictionary: &Dictionary) {
        self.listed.retain(|node, _| dictionary.roster.contains_key(node));
        for node in dictionary.roster.keys() {
            self.listed.entry(*node).or_insert(now);
        }
    }

    pub fn on_alive(&mut self, now: Instant, node: NodeId, incarnation: Incarnation) {
        self.record(now, node, incarnation, None);
    }

    /// Records the problems that a node reports in its heartbeats.
    pub fn on_problems(&mut self, node: NodeId, incarnation: Incarnation, problems: &[HealthProblem]) {
        self.problems.insert(node, problems.to_vec());
        self.reporters.insert(node, incarnation);
    }

    pub fn problems(&self) -> &BTreeMap<NodeId, Vec<HealthProblem>> {
        &self.problems
    }

    /// The problems that a member's current incarnation reports.
    pub fn problems_of(&self, member: &Member) -> &[HealthProblem] {
        let is_current = self.reporters.get(&member.node.id) == Some(&member.node.incarnation);
        if is_current { &self.problems[&member.node.id] } else { &[] }
    }

    /// Whether a draining node runs, and has clients whose commands are not settled yet.
    pub fn has_clients(&self, node: NodeId) -> bool {
        let is_running =
            node == self.me.node || self.statuses.get(&node).is_some_and(|status| status.failure.is_none());
        is_running && self.problems.get(&node).is_some_and(|problems| problems.contains(&HealthProblem::HasClients))
    }

    pub fn on_indexed(&mut self, versions: BTreeMap<NodeId, Version>) {
        self.indexed = versions;
    }

    /// Whether queries might have to wait for a node to index its replica in this chain.
    pub fn may_be_indexing(&self, node: NodeId, chain: &Chain) -> bool {
        self.indexed.get(&node).is_some_and(|version| *version < chain.changed)
    }

    pub fn on_suspect(&mut self, now: Instant, node: NodeId, incarnation: Incarnation, failure: FailureReport) {
        self.record(now, node, incarnation, Some(failure));
    }

    pub fn on_expired(&mut self, now: Instant, node: NodeId, incarnation: Incarnation, silent_for: Duration) {
        let evidence = format!("silent for {:.3}s", silent_for.as_secs_f64());
        if self.suspicion(node, incarnation).is_none() {
            self.record(now, node, incarnation, Some(FailureReport { evidence, gone: true, reachable: false }));
        }
        let expired = self.expired.entry(node).or_insert(incarnation);
        *expired = incarnation.max(*expired);
    }

    /// Whether a node's heartbeats arrive, even if it is suspected for another reason.
    pub fn is_heard(&self, node: NodeId) -> bool {
        self.statuses.get(&node).is_some_and(|status| status.failure.as_ref().is_none_or(|failure| failure.reachable))
    }

    /// Records a report, unless a later incarnation of the node has been seen.
    fn record(&mut self, now: Instant, node: NodeId, incarnation: Incarnation, failure: Option<FailureReport>) {
        let known = self.statuses.get(&node);
        if known.is_some_and(|status| incarnation < status.incarnation) {
            return;
        }
        let same = known.filter(|status| status.incarnation == incarnation);
        // A repeated report keeps the time at which the silence, or the contact, began.
        let silent = |failure: &Option<FailureReport>| failure.as_ref().is_some_and(|failure| !failure.reachable);
        let continues = |status: &&NodeStatus| {
            silent(&status.failure) && silent(&failure) || status.failure.is_none() && failure.is_none()
        };
        let since = same.filter(continues).map_or(now, |status| status.since);
        self.statuses.insert(node, NodeStatus { incarnation, since, failure });
    }

    /// Since when this commander has suspected an incarnation, and why. A suspicion also covers the node's earlier incarnations,
    /// which matters if the later one died before it was admitted.
    pub fn suspicion(&self, node: NodeId, incarnation: Incarnation) -> Option<(Instant, &str)> {
        let status = self.statuses.get(&node).filter(|status| status.incarnation >= incarnation)?;
        status.failure.as_ref().map(|failure| (status.since, &*failure.evidence))
    }

    /// Whether an unreachable node may soon return with its data: it may only be paused or partitioned, and has been absent for less
    /// than `replication.repair_after`.
    pub fn may_return(&self, now: Instant, dictionary: &Dictionary, node: NodeId) -> bool {
        let Some(member) = dictionary.member(node) else { return false };
        let incarnation = member.node.incarnation;
        if member.is_dead() || self.is_reachable(dictionary, node, incarnation) {
            return false;
        }
        !self.has_exited(node, incarnation) && self.absent_for(now, member) < dictionary.settings.repair_after
    }

    /// Whether a replica of a packed mesh may soon return with its archive, even if its process has
    /// exited. It would then need only the writes that it missed, and another drone all the data.
    ///
    /// A node that fails again before it has caught up is no former replica, and is not waited for.
    pub fn may_return_with_archive(&self, now: Instant, dictionary: &Dictionary, member: &Member) -> bool {
        if !dictionary.is_packed() || !member.node.archives || member.is_dead() {
            return false;
        }
        let node = member.node.id;
        let chain = dictionary.chain_of(Dictionary::PACKED_SHARD);
        let is_serving = chain.serving().any(|replica| replica.node == node);
        let has_served = chain.former.iter().any(|former| former.node == node);
        (is_serving || has_served) && self.absent_for(now, member) < dictionary.settings.repair_after
    }

    /// Whether this commander's own failure detector currently reports the incarnation as alive.
    pub fn is_confirmed_alive(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let me = NodeIncarnation { node, incarnation } == self.me;
        me || self.status(node, incarnation).is_some_and(|status| status.failure.is_none())
    }

    /// Whether an incarnation counts as reachable: it is neither dead nor suspected. Until this commander has a report of its own,
    /// the status that its predecessor put on the roster applies.
    pub fn is_reachable(&self, dictionary: &Dictionary, node: NodeId, incarnation: Incarnation) -> bool {
        if dictionary.is_dead(node, incarnation) || self.suspicion(node, incarnation).is_some() {
            return false;
        }
        let standing = dictionary.member(node).map(|member| member.standing);
        self.is_confirmed_alive(node, incarnation) || standing != Some(MemberState::Suspect)
    }

    /// The incarnations that are reachable and have no fault, in order. Empty while any two nodes cannot replicate to each other.
    pub fn healthy(&self, dictionary: &Dictionary) -> Vec<(NodeId, Incarnation)> {
        if self.fitness.links().any(|(_, link)| link.chain >= Fitness::CutOff) {
            return Vec::new();
        }
        let is_healthy = |(node, incarnation): &(NodeId, Incarnation)| {
            self.fitness.node(*node).fault.is_none() && self.is_reachable(dictionary, *node, *incarnation)
        };
        dictionary.roster.values().map(|member| (member.node.id, member.node.incarnation)).filter(is_healthy).collect()
    }

    pub fn is_replica_reachable(&self, dictionary: &Dictionary, replica: &Replica) -> bool {
        self.is_reachable(dictionary, replica.node, replica.incarnation)
    }

    /// Whether a member is reachable and has been heard from. This commander's own reports override the roster, so that ranges are
    /// not moved off a node that has just returned.
    pub fn is_up(&self, dictionary: &Dictionary, member: &Member) -> bool {
        let node = &member.node;
        let stands = match member.standing {
            MemberState::Up | MemberState::Draining => true,
            MemberState::Joining | MemberState::Suspect => self.is_confirmed_alive(node.id, node.incarnation),
        };
        stands && self.is_reachable(dictionary, node.id, node.incarnation)
    }

    /// Whether a node can be assigned ranges now.
    pub fn can_take_ranges(&self, dictionary: &Dictionary, member: &Member) -> bool {
        member.node.role == Role::Drone
            && self.is_up(dictionary, member)
            && self.fitness.node(member.node.id).replica != Fitness::CutOff
    }

    /// Whether an incarnation was silent for long enough to be declared dead (G24), regardless of later incarnations.
    pub fn has_expired(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.expired.get(&node).is_some_and(|expired| *expired >= incarnation)
    }

    /// The status that a member should have on the roster, and why. None without a report about its current incarnation.
    pub fn standing(&self, dictionary: &Dictionary, member: &Member) -> Option<(MemberState, String)> {
        let node = &member.node;
        if let Some((_, evidence)) = self.suspicion(node.id, node.incarnation) {
            return Some((MemberState::Suspect, evidence.into()));
        }
        // Sentinel and cluster clients leave a suspect node. So one that keeps a last copy stays up.
        if let Some(fault @ Fault::Isolated(_)) = self.fitness.node(node.id).fault
            && !dictionary.is_in_any_chain(node.id, node.incarnation)
            && node.id != self.me.node
        {
            return Some((MemberState::Suspect, fault.to_string()));
        }
        let alive = if member.drains {
            (MemberState::Draining, "a drain was requested".into())
        } else {
            (MemberState::Up, "heartbeat received".into())
        };
        self.is_confirmed_alive(node.id, node.incarnation).then_some(alive)
    }

    /// Whether the incarnation's process appears to have exited.
    pub fn has_exited(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let ended =
            |status: &NodeStatus| status.incarnation > incarnation || status.failure.as_ref().is_some_and(|it| it.gone);
        self.statuses.get(&node).filter(|status| status.incarnation >= incarnation).is_some_and(ended)
    }

    /// How long a member has been unreachable, in any incarnation. Counts from this commander's election or the member's admission at
    /// the earliest.
    pub fn absent_for(&self, now: Instant, member: &Member) -> Duration {
        let is_me = member.node.id == self.me.node;
        let status = self.statuses.get(&member.node.id);
        match status {
            _ if is_me => Duration::ZERO,
            Some(status) if status.failure.is_none() => Duration::ZERO,
            Some(status) => now.since(status.since),
            None => self.listed.get(&member.node.id).map_or(Duration::ZERO, |listed| now.since(*listed)),
        }
    }

    /// Whether a node has stayed away for longer than its planned stop allows, or has returned with
    /// an empty disk.
    pub fn has_left_for_good(&self, now: Instant, dictionary: &Dictionary, member: &Member) -> bool {
        let Some(return_within) = dictionary.return_within(member.node.id) else { return false };
        let is_replaced = !member.serves() && dictionary.successor(member).is_some();
        is_replaced || self.absent_for(now, member) >= return_within
    }

    /// For how long this commander has known a member's current incarnation to be alive.
    pub fn alive_for(&self, now: Instant, member: &Member) -> Duration {
        let status = self.status(member.node.id, member.node.incarnation).filter(|status| status.failure.is_none());
        status.map_or(Duration::ZERO, |status| now.since(status.since))
    }

    /// Whether a member is suspected because it is unhealthy, although it is reachable.
    pub fn is_suspect_but_reachable(&self, member: &Member) -> bool {
        let status = self.statuses.get(&member.node.id);
        status.and_then(|status| status.failure.as_ref()).is_some_and(|failure| failure.reachable)
    }

    /// Forgets the nodes that have left the roster.
    pub fn forget_removed(&mut self, dictionary: &Dictionary) {
        self.statuses.retain(|node, _| dictionary.roster.contains_key(node));
        self.expired.retain(|node, _| dictionary.roster.contains_key(node));
        self.reporters.retain(|node, _| dictionary.roster.contains_key(node));
        self.problems.retain(|node, _| dictionary.roster.contains_key(node));
    }

    fn status(&self, node: NodeId, incarnation: Incarnation) -> Option<&NodeStatus> {
        self.statuses.get(&node).filter(|status| status.incarnation == incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyval_messages::ownership::{Addresses, MeshSettings, NodeDescriptor};
    use keyval_types::MeshId;

    #[test]
    fn a_suspicion_also_covers_earlier_incarnations() {
        let (node, listed, later) = (NodeId(1), Incarnation(1), Incarnation(4));
        let candidate = NodeDescriptor {
            id: node,
            incarnation: listed,
            name: "n1".into(),
            addresses: Addresses::default(),
            zone: String::new(),
            host: String::new(),
            weight: 100,
            role: Role::Drone,
            archives: false,
            shares: false,
        };
        let mut dictionary = Dictionary::bootstrap(MeshId(1), MeshSettings::default(), candidate);
        dictionary.roster.get_mut(&node).expect("it founded the mesh").standing = MemberState::Up;
        let mut liveness = Liveness::new(NodeIncarnation { node: NodeId(9), incarnation: Incarnation(1) });
        // The node restarted quickly and is about to be admitted, so nothing is suspected.
        liveness.on_alive(Instant(1), node, later);
        assert!(liveness.is_reachable(&dictionary, node, listed));
        // It dies before its admission. The incarnation on the roster will never send a heartbeat again.
        liveness.on_suspect(
            Instant(2),
            node,
            later,
            FailureReport { evidence: "no heartbeat".into(), gone: false, reachable: false },
        );
        assert!(!liveness.is_reachable(&dictionary, node, listed));
        assert_eq!(liveness.suspicion(node, listed), Some((Instant(2), "no heartbeat")));
        assert_eq!(
            liveness.standing(&dictionary, &dictionary.roster[&node]),
            Some((MemberState::Suspect, "no heartbeat".into()))
        );
        // A suspicion does not cover later incarnations.
        assert_eq!(liveness.suspicion(node, Incarnation(5)), None);
        // Only the incarnation on the roster expires. The later one may return.
        liveness.on_expired(Instant(3), node, listed, Duration::from_secs(2));
        assert!(liveness.has_expired(node, listed) && !liveness.has_expired(node, later));
        liveness.on_alive(Instant(4), node, later);
        assert!(liveness.has_expired(node, listed), "expiry is final");
    }
}
