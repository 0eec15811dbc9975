//! Runs the commander on every fitness table of three to five nodes, up to the names of the nodes.
//! For three nodes, the conditions of nodes and of links are also combined in every way.

use std::collections::BTreeSet;
use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_messages::node::{HealthProblem, LinkSymptom};
use keyval_messages::ownership::MeshSettings;
use keyval_types::MeshId;

use super::test_mesh::{TestMesh, candidate};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Node {
    Sound,
    SlowDisk,
    BlockingDisk,
    FailedArchive,
    Relapsed,
    Down,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    Sound,
    Slow,
    Broken,
}

const NODES: [Node; 6] =
    [Node::Sound, Node::SlowDisk, Node::BlockingDisk, Node::FailedArchive, Node::Relapsed, Node::Down];
const LINKS: [Link; 3] = [Link::Sound, Link::Slow, Link::Broken];

/// Nodes are numbered from 0, which is the commander. Their ids in the mesh are higher by one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Case {
    nodes: Vec<Node>,
    /// In the order of [`pairs`].
    links: Vec<Link>,
}

fn pairs(count: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..count).flat_map(|higher| (0..higher).map(move |lower| (lower, higher)))
}

/// Every list of this length.
fn lists<T: Copy>(items: &[T], length: usize) -> Vec<Vec<T>> {
    let longer = |list: &Vec<T>| items.iter().map(|item| [&list[..], &[*item]].concat()).collect::<Vec<_>>();
    (0..length).fold(vec![Vec::new()], |lists, _| lists.iter().flat_map(longer).collect())
}

/// One of each set of cases that differ only in the names of the commander's followers.
fn cases(count: usize, nodes: &[Node], links: &[Link]) -> Vec<Case> {
    let mut orders = lists(&Vec::from_iter(0..count), count);
    orders.retain(|order| order[0] == 0 && BTreeSet::from_iter(order).len() == count);
    let mut cases = Vec::new();
    // A commander does not suspect itself.
    for nodes in lists(nodes, count).into_iter().filter(|nodes| nodes[0] < Node::Relapsed) {
        for links in lists(links, pairs(count).count()) {
            let case = Case { nodes: nodes.clone(), links };
            if orders.iter().all(|order| case <= case.renamed(order)) {
                cases.push(case);
            }
        }
    }
    cases
}

impl Case {
    fn all(&self) -> std::ops::Range<usize> {
        0..self.nodes.len()
    }

    fn link(&self, one: usize, other: usize) -> Link {
        let higher = one.max(other);
        if one == other { Link::Sound } else { self.links[higher * (higher - 1) / 2 + one.min(other)] }
    }

    fn renamed(&self, order: &[usize]) -> Self {
        let links = pairs(order.len()).map(|(one, other)| self.link(order[one], order[other]));
        Self { nodes: order.iter().map(|node| self.nodes[*node]).collect(), links: links.collect() }
    }

    /// Whether most nodes are sound, and have sound links to each other.
    fn has_sound_majority(&self) -> bool {
        lists(&[false, true], self.nodes.len()).iter().any(|is_chosen| {
            let chosen: Vec<usize> = self.all().filter(|node| is_chosen[*node]).collect();
            let is_sound = |node: &usize| {
                self.nodes[*node] == Node::Sound && chosen.iter().all(|other| self.link(*node, *other) == Link::Sound)
            };
            chosen.len() * 2 > self.nodes.len() && chosen.iter().all(is_sound)
        })
    }

    fn broken_links(&self, node: usize) -> usize {
        self.all().filter(|other| self.nodes[*other] != Node::Down && self.link(node, *other) == Link::Broken).count()
    }

    fn problems(&self, node: usize) -> Vec<HealthProblem> {
        let mut problems = match self.nodes[node] {
            Node::SlowDisk => vec![HealthProblem::SlowDisk { sync_ms: 300, blocks_writes: false }],
            Node::BlockingDisk => vec![HealthProblem::SlowDisk { sync_ms: 1_000, blocks_writes: true }],
            Node::FailedArchive => vec![HealthProblem::ArchiveFailed],
            Node::Sound | Node::Relapsed | Node::Down => Vec::new(),
        };
        for other in self.all() {
            let name = format!("n{}", other + 1);
            match self.link(node, other) {
                Link::Sound => {}
                Link::Slow => problems.push(HealthProblem::PoorLink(name, LinkSymptom::Slow(100))),
                Link::Broken => problems.push(HealthProblem::BrokenLink(name)),
            }
        }
        problems
    }

    /// A mesh that was balanced, and has just fallen into this state.
    fn mesh(&self) -> TestMesh {
        let count = self.nodes.len();
        let factor = self.factor() as u8;
        let settings =
            MeshSettings { ranges: 16, factor, repair_after: Duration::from_secs(2), ..MeshSettings::default() };
        let mut mesh = TestMesh::of(Dictionary::bootstrap(MeshId(7), settings, candidate(1, 1)));
        (2..=count as u64).for_each(|id| mesh.join(id));
        mesh.settle();
        let ids = |condition| self.all().filter(move |node| self.nodes[*node] == condition).map(|node| node as u64 + 1);
        for _ in 0..2 * usize::from(self.nodes.contains(&Node::Relapsed)) {
            ids(Node::Relapsed).for_each(|id| mesh.pause(id));
            mesh.run(Duration::from_millis(800));
            ids(Node::Relapsed).for_each(|id| mesh.resume(id));
            mesh.run(Duration::from_millis(500));
        }
        ids(Node::Down).for_each(|id| mesh.pause(id));
        for node in self.all().filter(|node| self.nodes[*node] != Node::Down) {
            mesh.report(node as u64 + 1, &self.problems(node));
        }
        let broken = pairs(count).filter(|(one, other)| self.link(*one, *other) == Link::Broken);
        mesh.cut = broken.map(|(one, other)| (one as u64 + 1, other as u64 + 1)).collect();
        mesh
    }

    /// Whether a range may stay on these replicas beside a sound majority. It gives up no copy to
    /// get a better one, so a broken link can keep it from a move, or from its last copy.
    fn is_acceptable(&self, replicas: &[usize]) -> bool {
        let reaches_all = |node: usize| replicas.iter().all(|other| self.link(node, *other) != Link::Broken);
        let may_stay = |node: &usize| match self.nodes[*node] {
            Node::Sound => reaches_all(*node),
            Node::SlowDisk | Node::Relapsed => reaches_all(*node) && self.broken_links(*node) > 0,
            Node::BlockingDisk | Node::FailedArchive | Node::Down => false,
        };
        let can_join = |node: usize| {
            let sound_links = self.all().filter(|other| self.link(node, *other) == Link::Sound).count();
            !replicas.contains(&node) && reaches_all(node) && sound_links * 2 > self.nodes.len()
        };
        let has_copies = replicas.len() == self.factor() || replicas.len() >= 2 && !self.all().any(can_join);
        has_copies && replicas.iter().all(may_stay)
    }

    /// Each range outlives the loss of a minority.
    fn factor(&self) -> usize {
        self.nodes.len().div_ceil(2)
    }

    /// Returns what is wrong. Both checks end before a relapsed node's wait of 15 s.
    fn check(&self) -> Result<(), String> {
        let require = |holds: bool, what: String| if holds { Ok(()) } else { Err(format!("{self:?}: {what}")) };
        let mut mesh = self.mesh();
        mesh.run(Duration::from_secs(9));
        let changes = mesh.applied;
        mesh.run(Duration::from_secs(4));
        require(mesh.applied == changes, format!("the plan does not settle: {:?}", mesh.events.last()))?;
        require(mesh.lost() == 0, "a range was recreated".to_owned())?;
        if !self.has_sound_majority() {
            return Ok(());
        }
        for (_, chain) in mesh.dictionary.ranges() {
            let replicas: Vec<usize> = chain.holders.iter().map(|replica| replica.node.0 as usize - 1).collect();
            let serves = chain.holders.iter().all(|replica| replica.state.serves());
            require(serves && self.is_acceptable(&replicas), format!("a range is left on {replicas:?}"))?;
        }
        let has_better = self.all().any(|node| {
            let is_faster =
                self.nodes[0] == Node::SlowDisk && self.all().all(|other| self.link(node, other) == Link::Sound);
            self.nodes[node] == Node::Sound && (self.broken_links(node) < self.broken_links(0) || is_faster)
        });
        let successor = mesh.stepped_down.last().and_then(|(_, to)| *to).map(|node| node.0 as usize - 1);
        let is_right = match successor {
            Some(node) => self.nodes[node] != Node::Down && self.broken_links(node) <= self.broken_links(0),
            None => !has_better,
        };
        require(is_right, format!("the commander hands over to {successor:?}"))
    }
}

fn check_all(cases: &[Case]) {
    assert!(cases.iter().filter(|case| case.has_sound_majority()).count() > 5);
    let failures: Vec<String> = cases.iter().filter_map(|case| case.check().err()).collect();
    assert!(failures.is_empty(), "{} of {} cases fail:\n{}", failures.len(), cases.len(), failures.join("\n"));
}

#[test]
fn a_mesh_settles_and_serves_whatever_ails_its_nodes() {
    check_all(&[3, 4, 5].map(|count| cases(count, &NODES, &[Link::Sound])).concat());
}

#[test]
fn three_and_four_nodes_settle_and_serve_whatever_ails_their_links() {
    check_all(&[3, 4].map(|count| cases(count, &[Node::Sound], &LINKS)).concat());
}

#[test]
#[ignore = "model: make test-long"]
fn five_nodes_settle_and_serve_whatever_ails_their_links() {
    check_all(&cases(5, &[Node::Sound], &LINKS));
}

#[test]
#[ignore = "model: make test-long"]
fn three_nodes_settle_and_serve_whatever_ails_both_nodes_and_links() {
    check_all(&cases(3, &NODES, &LINKS));
}
