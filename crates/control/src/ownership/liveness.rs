//! The commander's view of which nodes are reachable and healthy, built from the failure detector's reports since its election.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::poor_links::{Link, PoorLinks};
use keyval_dictionary::Dictionary;
use keyval_dictionary::incidents::evidence::ISOLATED;
use keyval_messages::node::HealthProblem;
use keyval_messages::ownership::{Chain, Member, MemberState, Replica, Role};
use keyval_types::{Incarnation, Instant, NodeId, Timing, Version};

use super::reports::NodeIncarnation;
use super::slow_disks::SlowDisks;

/// For how many failure timeouts two nodes that were partitioned are kept out of a common chain. Each failed attempt blocks the
/// ranges involved for about two failure timeouts.
const PARTITION_MEMORY_TIMEOUTS: u32 = 120;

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
    /// Pairs of reachable nodes of which one cannot reach the other, lower id first.
    partitions: BTreeMap<(NodeId, NodeId), Partition>,
    /// The nodes that report problems of their own.
    unhealthy: BTreeMap<NodeId, Unhealthy>,
    /// The problems in each node's last heartbeat.
    problems: BTreeMap<NodeId, Vec<HealthProblem>>,
    /// What those mean for the links, as of the last [`Liveness::review_problems`].
    links: PoorLinks,
    /// What they mean for the disks.
    disks: SlowDisks,
    /// For each node, the peers whose links to it were in doubt at its last heartbeat.
    doubts: BTreeMap<NodeId, Vec<NodeId>>,
    /// For the nodes that report it, the newest dictionary version whose replicas each has indexed.
    indexed: BTreeMap<NodeId, Version>,
}

#[derive(Debug)]
struct Unhealthy {
    incarnation: Incarnation,
    archive_failed: bool,
}

/// Reports that one node cannot reach another. One report proves nothing: a node that wakes from a pause suspects all its peers.
#[derive(Debug)]
struct Partition {
    first: Instant,
    last: Instant,
    /// The reports have continued for half a failure timeout.
    proven: bool,
    /// When the partition was last confirmed while both nodes had been reachable for a while.
    lasting: Option<Instant>,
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
            partitions: BTreeMap::new(),
            unhealthy: BTreeMap::new(),
            problems: BTreeMap::new(),
            links: PoorLinks::default(),
            disks: SlowDisks::default(),
            doubts: BTreeMap::new(),
            indexed: BTreeMap::new(),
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
        if !problems.iter().any(HealthProblem::is_own_fault) {
            self.unhealthy.remove(&node);
        } else {
            let archive_failed = problems.contains(&HealthProblem::ArchiveFailed);
            self.unhealthy.insert(node, Unhealthy { incarnation, archive_failed });
        }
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

    /// Whether a node has asked to be relieved of its ranges, because its archive takes no writes.
    pub fn has_failed_archive(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.unhealthy.get(&node).is_some_and(|it| it.incarnation == incarnation && it.archive_failed)
    }

    /// Whether a node reports no problem.
    pub fn is_healthy(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.unhealthy.get(&node).is_none_or(|it| it.incarnation != incarnation)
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

    /// Records that one reachable node cannot reach another. The partition counts once reports span half a failure timeout.
    pub fn on_partition(&mut self, now: Instant, one: NodeId, other: NodeId, lasting: bool, timing: &Timing) {
        let pair = (one.min(other), one.max(other));
        let begun = Partition { first: now, last: now, proven: false, lasting: None };
        let partition = self.partitions.entry(pair).or_insert(begun);
        // Reports repeat every failure timeout, so a longer gap starts a new series.
        if now.since(partition.last) > timing.failure_timeout * 2 {
            *partition = Partition { first: now, last: now, proven: false, lasting: partition.lasting };
        }
        partition.last = now;
        partition.proven |= now.since(partition.first) >= timing.failure_timeout / 2;
        if partition.proven && lasting {
            partition.lasting = Some(now);
        }
    }

    /// Derives the bad links and the slow disks of reachable nodes from their reports.
    pub fn review_problems(&mut self, now: Instant, dictionary: &Dictionary) {
        let nodes = dictionary.roster.values().map(|member| &member.node);
        let running = nodes.filter(|node| self.is_reachable(dictionary, node.id, node.incarnation));
        self.links = PoorLinks::new(dictionary, &self.problems, running.map(|node| node.id).collect());

        let drones = dictionary.drones().map(|member| &member.node);
        let drones = drones.filter(|node| self.is_reachable(dictionary, node.id, node.incarnation));
        let reports: Vec<_> =
            drones.map(|node| (node.id, self.problems.get(&node.id).map(Vec::as_slice).unwrap_or_default())).collect();
        self.disks.review(now, &reports, &dictionary.settings.timing);
    }

    pub fn disks(&self) -> &SlowDisks {
        &self.disks
    }

    /// Whether a node's links or its disk are far slower than those of the others.
    pub fn is_slow(&self, node: NodeId) -> bool {
        self.links.is_slow(node) || self.disks.is_slow(node)
    }

    /// The pairs of nodes that are partitioned from each other now.
    pub fn partitions(&self, now: Instant, timing: &Timing) -> impl Iterator<Item = Link> {
        self.partitions.keys().copied().filter(move |(one, other)| self.are_partitioned(now, *one, *other, timing))
    }

    pub fn links(&self) -> &PoorLinks {
        &self.links
    }

    /// Why an isolated node can hold no ranges. None for any other node.
    pub fn isolation(&self, node: NodeId) -> Option<String> {
        self.links.is_isolated(node).then(|| match self.links.symptom_of(node) {
            Some(symptom) => format!("{ISOLATED}: {symptom}"),
            None => ISOLATED.to_owned(),
        })
    }

    pub fn on_doubts(&mut self, node: NodeId, peers: Vec<NodeId>) {
        self.doubts.insert(node, peers);
    }

    /// Whether a link is in doubt at either end. The last report of a silent node is outdated, so
    /// nothing speaks for a link between two of those.
    pub fn is_doubted(&self, one: NodeId, other: NodeId) -> bool {
        let doubts = |by: NodeId, about: NodeId| {
            let status = self.statuses.get(&by)?;
            let is_heard = status.failure.as_ref().is_none_or(|failure| failure.reachable);
            is_heard.then(|| self.doubts.get(&by).is_some_and(|peers| peers.contains(&about)))
        };
        match (doubts(one, other), doubts(other, one)) {
            (None, None) => true,
            (first, second) => first == Some(true) || second == Some(true),
        }
    }

    /// How many links of a node are in doubt.
    pub fn doubted_links(&self, dictionary: &Dictionary, node: NodeId) -> usize {
        dictionary.roster.keys().filter(|other| **other != node && self.is_doubted(node, **other)).count()
    }

    /// Forgets all partitions, because an operator has asked for a rebalance.
    pub fn forget_partitions(&mut self) {
        self.partitions.clear();
    }

    /// Whether two nodes are currently partitioned from each other.
    pub fn are_partitioned(&self, now: Instant, one: NodeId, other: NodeId, timing: &Timing) -> bool {
        let fresh = |partition: &Partition| partition.proven && now.since(partition.last) < timing.failure_timeout * 3;
        self.links.is_unusable(one, other) || self.partitions.get(&(one.min(other), one.max(other))).is_some_and(fresh)
    }

    /// Whether two nodes are partitioned, or were so for long within the last `PARTITION_MEMORY_TIMEOUTS` failure timeouts.
    pub fn were_partitioned(&self, now: Instant, one: NodeId, other: NodeId, timing: &Timing) -> bool {
        self.are_partitioned(now, one, other, timing) || self.is_partition_lasting(now, one, other, timing)
    }

    /// Whether two nodes have lately been apart for longer than their connections take to recover.
    pub fn is_partition_lasting(&self, now: Instant, one: NodeId, other: NodeId, timing: &Timing) -> bool {
        let span = timing.failure_timeout * PARTITION_MEMORY_TIMEOUTS;
        let lately = |partition: &Partition| partition.lasting.is_some_and(|at| now.since(at) < span);
        self.links.is_unusable(one, other) || self.partitions.get(&(one.min(other), one.max(other))).is_some_and(lately)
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

    /// The incarnations that are reachable and can archive, in order. Empty while any two nodes may not reach each other.
    pub fn healthy(&self, dictionary: &Dictionary) -> Vec<(NodeId, Incarnation)> {
        let incarnations = dictionary.roster.values().map(|member| (member.node.id, member.node.incarnation));
        let incarnations = incarnations.filter(|(node, incarnation)| {
            !self.has_failed_archive(*node, *incarnation) && !self.disks.blocks_writes(*node)
        });
        let are_links_sound = self.partitions.is_empty() && self.links.iter().next().is_none();
        incarnations
            .filter(|(node, incarnation)| are_links_sound && self.is_reachable(dictionary, *node, *incarnation))
            .collect()
    }

    pub fn is_replica_reachable(&self, dictionary: &Dictionary, replica: &Replica) -> bool {
        self.is_reachable(dictionary, replica.node, replica.incarnation)
    }

    /// Whether a node can be assigned ranges: it is a reachable drone that can archive. This commander's own reports override the
    /// roster, so that ranges are not moved off a node that has just returned.
    pub fn can_take_ranges(&self, dictionary: &Dictionary, member: &Member) -> bool {
        let node = &member.node;
        let stands = match member.standing {
            MemberState::Up | MemberState::Draining => true,
            MemberState::Joining | MemberState::Suspect => self.is_confirmed_alive(node.id, node.incarnation),
        };
        let can_archive = !self.has_failed_archive(node.id, node.incarnation);
        let is_reachable = self.is_reachable(dictionary, node.id, node.incarnation) && !self.links.is_isolated(node.id);
        node.role == Role::Drone && stands && can_archive && is_reachable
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
        if let Some(evidence) = self.isolation(node.id)
            && !dictionary.is_in_any_chain(node.id, node.incarnation)
            && node.id != self.me.node
        {
            return Some((MemberState::Suspect, evidence));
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
        self.unhealthy.retain(|node, _| dictionary.roster.contains_key(node));
        self.problems.retain(|node, _| dictionary.roster.contains_key(node));
        self.doubts.retain(|node, _| dictionary.roster.contains_key(node));
        let known = |node: &NodeId| dictionary.roster.contains_key(node);
        self.partitions.retain(|(one, other), _| known(one) && known(other));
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
