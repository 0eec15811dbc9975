//! Computes the fitness table from the nodes' reports, and from what the commander remembers of earlier ones.

use std::collections::{BTreeMap, BTreeSet};

use keyval_dictionary::{Dictionary, Published};
use keyval_messages::node::{HealthProblem, LinkSymptom};
use keyval_messages::ownership::{Member, MemberState};
use keyval_types::{Incarnation, Instant, NodeId, Timing};

use super::partitions::Partitions;
use super::probation::Probations;
use super::slow_disks::SlowDisks;
use super::{Fault, Fitness, FitnessTable, LinkFitness, NodeFitness};
use crate::heartbeat::reconnect_time;
use crate::ownership::liveness::Liveness;
use crate::ownership::restarts::PlannedRestarts;
use crate::poor_links::{Link, PoorLinks, is_usable, link};

#[derive(Debug)]
pub(in crate::ownership) struct Examiner {
    /// For each node, the peers whose links to it were in doubt at its last heartbeat.
    doubts: BTreeMap<NodeId, Vec<NodeId>>,
    partitions: Partitions,
    disks: SlowDisks,
    node_probations: Probations<NodeId>,
    /// Only for links between nodes that are well.
    link_probations: Probations<Link>,
}

/// The inputs of one review.
struct Reports<'a> {
    now: Instant,
    published: &'a Published,
    dictionary: &'a Dictionary,
    liveness: &'a Liveness,
    links: PoorLinks,
}

impl Examiner {
    pub fn new(max_probation_timeouts: u32) -> Self {
        Self {
            doubts: BTreeMap::new(),
            partitions: Partitions::default(),
            disks: SlowDisks::default(),
            node_probations: Probations::new(max_probation_timeouts),
            link_probations: Probations::new(max_probation_timeouts),
        }
    }

    pub fn on_doubts(&mut self, node: NodeId, peers: Vec<NodeId>) {
        self.doubts.insert(node, peers);
    }

    /// Records that one reachable node cannot reach another.
    pub fn on_partition(&mut self, now: Instant, one: NodeId, other: NodeId, is_lasting: bool, timing: &Timing) {
        self.partitions.record(now, link(one, other), is_lasting, timing);
    }

    /// Forgets past failures, because an operator has asked for a rebalance.
    pub fn forgive(&mut self) {
        self.partitions = Partitions::default();
        self.node_probations.retain(|_| false);
        self.link_probations.retain(|_| false);
    }

    pub fn review(
        &mut self,
        now: Instant,
        published: &Published,
        liveness: &Liveness,
        restarting: &PlannedRestarts,
    ) -> FitnessTable {
        let dictionary = &*published.dictionary;
        self.doubts.retain(|node, _| dictionary.roster.contains_key(node));
        self.node_probations.retain(|node| dictionary.roster.contains_key(&node));

        let is_running = |member: &&Member| liveness.is_reachable(dictionary, member.node.id, member.node.incarnation);
        let drones = dictionary.drones().filter(is_running);
        let disks: Vec<_> = drones.map(|member| (member.node.id, liveness.problems_of(member))).collect();
        self.disks.review(now, &disks, &dictionary.settings.timing);

        let running = dictionary.roster.values().filter(is_running).map(|member| member.node.id).collect();
        let links = PoorLinks::new(dictionary, liveness.problems(), running);
        let reports = Reports { now, published, dictionary, liveness, links };
        let mut table = FitnessTable::default();
        for (node, member) in &dictionary.roster {
            let is_planned = restarting.contains(*node) || dictionary.is_stopping(*node);
            table.nodes.insert(*node, self.examine_node(member, is_planned, &reports));
        }
        table.links = self.examine_links(&table, &reports);
        table
    }

    fn examine_node(&mut self, member: &Member, is_planned: bool, reports: &Reports<'_>) -> NodeFitness {
        let &Reports { now, dictionary, liveness, ref links, .. } = reports;
        let node = member.node.id;
        let incarnation = member.node.incarnation;
        let problems = liveness.problems_of(member);
        let is_isolated = links.is_isolated(node);
        let has_slow_links = links.is_slow(node);
        let has_slow_disk = self.disks.is_slow(node);
        let has_failed_archive = problems.contains(&HealthProblem::ArchiveFailed);

        // A planned restart is no failure, and neither is a slow first start.
        if member.standing != MemberState::Joining {
            let is_suspected = liveness.suspicion(node, incarnation).is_some();
            let is_failing = (is_suspected || is_isolated || has_failed_archive || has_slow_disk) && !is_planned;
            self.node_probations.update(now, (node, incarnation), is_failing, &dictionary.settings.timing);
        }
        let probations = &self.node_probations;
        let fault = match () {
            () if is_isolated => Some(Fault::Isolated(links.symptom_of(node))),
            () if has_failed_archive => Some(Fault::FailedArchive),
            () if self.disks.blocks_writes(node) => Some(Fault::SlowArchive),
            () if probations.is_chronic(node) => Some(Fault::KeepsFailing),
            () => None,
        };

        let may_return =
            liveness.may_return(now, dictionary, node) || liveness.may_return_with_archive(now, dictionary, member);
        let is_down = !liveness.is_up(dictionary, member) && (has_failed_archive || !may_return);
        // A node that heads follow is close to their clients, however far it is from the other nodes.
        let is_followed = || dictionary.affinities().values().any(|affinity| affinity.node == node);
        // If every majority needs a node, commits wait for its disk whoever commands, and so does the election.
        let slows_commits = has_slow_disk && has_majority_without(node, reports);
        let is_commander = reports.published.commander == Some(node);
        NodeFitness {
            replica: worst([
                (has_slow_links || has_slow_disk, Fitness::Slow),
                (probations.has_relapsed(node), Fitness::OnProbation),
                (true, fault.map_or(Fitness::Sound, Fault::fitness)),
                (is_down, Fitness::Down),
            ]),
            head: worst([
                (has_slow_links && !is_followed() || has_slow_disk, Fitness::Slow),
                (probations.is_waiting(now, node), Fitness::OnProbation),
            ]),
            commander: worst([
                (has_slow_links || slows_commits, Fitness::Slow),
                (!is_commander && !liveness.is_confirmed_alive(node, incarnation), Fitness::Down),
            ]),
            fault,
            is_ailing: problems.iter().any(HealthProblem::is_own_fault),
            has_failed_lately: probations.has_failed_lately(now, node),
            doubts: liveness.is_heard(node).then(|| self.doubts.get(&node).cloned().unwrap_or_default()),
        }
    }

    fn examine_links(&mut self, table: &FitnessTable, reports: &Reports<'_>) -> BTreeMap<Link, LinkFitness> {
        let &Reports { now, dictionary, liveness, ref links, .. } = reports;
        let timing = &dictionary.settings.timing;
        let mut verdicts: BTreeMap<Link, LinkFitness> = BTreeMap::new();
        let mut failing = BTreeSet::new();
        for (link, chain) in self.partitions.review(now, timing) {
            verdicts.insert(link, LinkFitness { chain, ..LinkFitness::default() });
            failing.extend((chain >= Fitness::CutOff).then_some(link));
        }
        // If no node reaches a majority, the trouble is general, and no move helps.
        let has_sound_majority = links.has_sound_majority();
        for (link, symptom) in links.iter() {
            let verdict = verdicts.entry(link).or_default();
            if let Some(LinkSymptom::Late(milliseconds) | LinkSymptom::Slow(milliseconds)) = symptom {
                verdict.round_trip_ms = Some(milliseconds);
            }
            if !has_sound_majority {
                continue;
            }
            if !is_usable(symptom) {
                verdict.chain = Fitness::CutOff;
                verdict.commander = Fitness::CutOff;
            }
            let is_at_fault = |node| if is_usable(symptom) { links.is_slow(node) } else { links.is_isolated(node) };
            if !is_at_fault(link.0) && !is_at_fault(link.1) {
                verdict.plan = if is_usable(symptom) { Fitness::Slow } else { Fitness::CutOff };
                failing.insert(link);
            }
        }

        let is_well = |node: NodeId| {
            // The links of a node that was away recover one by one.
            let has_reconnected = |member| liveness.alive_for(now, member) >= reconnect_time(timing);
            dictionary.member(node).is_some_and(has_reconnected) && !links.is_slow(node)
        };
        let is_to_blame = |(one, other): Link| is_well(one) && is_well(other);
        self.link_probations.retain(is_to_blame);
        failing.retain(|link| is_to_blame(*link));
        // No chain uses an avoided link, so only its checks show that it still fails for moments.
        failing.extend(self.link_probations.distrusted().filter(|(one, other)| table.is_doubted(*one, *other)));
        let watched: BTreeSet<Link> = self.link_probations.subjects().chain(failing.iter().copied()).collect();
        for link in watched {
            self.link_probations.update(now, (link, Incarnation(0)), failing.contains(&link), timing);
        }
        for link in self.link_probations.distrusted() {
            let verdict = verdicts.entry(link).or_default();
            verdict.plan = verdict.plan.max(Fitness::OnProbation);
        }
        verdicts
    }
}

/// The worst of the verdicts whose conditions hold.
fn worst<const N: usize>(verdicts: [(bool, Fitness); N]) -> Fitness {
    verdicts.into_iter().filter_map(|(holds, fitness)| holds.then_some(fitness)).max().unwrap_or_default()
}

fn has_majority_without(node: NodeId, reports: &Reports<'_>) -> bool {
    let voters = &reports.published.seats.voters;
    let others = voters.iter().filter(|voter| **voter != node).filter_map(|voter| reports.dictionary.member(*voter));
    let is_alive = |member: &&Member| reports.liveness.is_confirmed_alive(member.node.id, member.node.incarnation);
    others.filter(is_alive).count() > voters.len() / 2
}
