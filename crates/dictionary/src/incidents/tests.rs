//! Replays failures on a real dictionary, with the evidence that nodes write.

use std::collections::BTreeMap;

use super::*;
use crate::Published;
use crate::dictionary::tests::candidate;
use crate::dictionary::{decode_snapshot, encode_snapshot};
use crate::event_log::{EventLog, UnrecordedEvent};
use crate::history::History;
use keyval_messages::events::{Observation, Observations};
use keyval_messages::node::{Forecast, HealthProblem};
use keyval_messages::ownership::ReplicaState::{Loading, Serving};
use keyval_messages::ownership::{Applied, MeshSettings, Replica, ReplicaState};
use keyval_messages::status::EventStatus;
use keyval_types::{FeatureLevel, Incarnation, Instant, MeshId, Now};

const EXITED: &str = "last seen 0.124s ago; n2 reports: link broken; link broken; probe 1 unanswered for 0.101s";
const SILENT: &str = "last seen 0.600s ago; n3 reports: no heartbeat; probe 3 unanswered for 0.102s";
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

/// Three drones. All 16 ranges have the same chain, at first n1 and n2.
struct Mesh {
    dictionary: Dictionary,
    history: History,
    now_ms: u64,
    term: Term,
    sequence: u64,
    problems: BTreeMap<NodeId, Vec<HealthProblem>>,
    forecast: Forecast,
    unrecorded: Vec<UnrecordedEvent>,
}

impl Mesh {
    fn new() -> Self {
        Self::at(FeatureLevel::HIGHEST)
    }

    fn at(level: FeatureLevel) -> Self {
        let settings = MeshSettings { ranges: 16, ..MeshSettings::default() };
        let mut mesh = Self {
            dictionary: Dictionary::bootstrap_at(level, MeshId(7), settings, candidate(1, 1)),
            history: History::default(),
            now_ms: HOUR,
            term: Term(2),
            sequence: 0,
            problems: BTreeMap::new(),
            forecast: Forecast::default(),
            unrecorded: Vec::new(),
        };
        for node in [2, 3] {
            mesh.apply(Command::Admit(candidate(node, 1)));
            mesh.up(node);
        }
        mesh.copy(1, 2);
        mesh.now_ms += HOUR;
        mesh
    }

    fn apply(&mut self, command: Command) {
        let (applied, events) = self.dictionary.apply(&command);
        assert!(matches!(applied, Applied::Changed(_)), "{applied:?}");
        self.history.track_applied(self.now_ms, &command.into(), &events, &self.dictionary);
    }

    fn incarnation(&self, node: u64) -> Incarnation {
        self.dictionary.roster[&NodeId(node)].node.incarnation
    }

    fn stand(&mut self, node: u64, standing: MemberState, evidence: &str) {
        let incarnation = self.incarnation(node);
        self.apply(Command::Stand { node: NodeId(node), incarnation, standing, evidence: evidence.into() });
    }

    fn up(&mut self, node: u64) {
        self.stand(node, MemberState::Up, "heartbeat received");
    }

    fn suspect(&mut self, node: u64, evidence: &str) {
        self.stand(node, MemberState::Suspect, evidence);
    }

    fn restart(&mut self, node: u64) {
        self.apply(Command::Admit(candidate(node, self.incarnation(node).0 + 1)));
        self.up(node);
    }

    fn drop_node(&mut self, node: u64) {
        let (incarnation, node) = (self.incarnation(node), NodeId(node));
        self.apply(Command::Bury { node, incarnation, cause: Cause::Dropped(node) });
        self.apply(Command::Remove { node, cause: Cause::Dropped(node) });
    }

    fn set_chains(&mut self, holders: &[(u64, ReplicaState)], cause: Cause) {
        let replica = |&(node, state): &(u64, ReplicaState)| Replica {
            node: NodeId(node),
            incarnation: self.incarnation(node),
            state,
        };
        let holders: Vec<Replica> = holders.iter().map(replica).collect();
        let anew = matches!(cause, Cause::Recalled { .. } | Cause::BegunAnew { .. });
        let changes = self.dictionary.ranges().map(|(range, chain)| SetChain {
            range,
            expected: chain.epoch,
            holders: holders.clone(),
            anew,
            cause: cause.clone(),
        });
        let command = Command::SetChains(changes.collect());
        self.apply(command);
    }

    fn lose(&mut self, node: u64, survivor: u64, evidence: &str) {
        self.set_chains(&[(survivor, Serving)], Cause::Lost { node: NodeId(node), evidence: evidence.into() });
    }

    /// Takes two seconds.
    fn copy(&mut self, head: u64, to: u64) {
        self.set_chains(&[(head, Serving), (to, Loading)], Cause::Placement);
        self.now_ms += 2000;
        self.set_chains(&[(head, Serving), (to, Serving)], Cause::CaughtUp(NodeId(to)));
    }

    fn event(&self, kind: EventKind, term: u64, node: u64, text: &str) -> Event {
        let (term, version, node) = (Term(term), self.dictionary.version, Some(NodeId(node)));
        Event { kind, term, version, node, ranges: Vec::new(), text: text.into() }
    }

    fn observe(&mut self, observer: u64, age_ms: u64, event: Event) {
        self.sequence += 1;
        let events = vec![Observation { sequence: self.sequence, age_ms, event }];
        let batch = Observations { observer: NodeId(observer), incarnation: self.incarnation(observer), events };
        self.history.track_observed(self.now_ms, self.term, &[batch], &self.dictionary);
    }

    fn miss_commander(&self) -> Event {
        self.event(EventKind::CommanderLost, 2, 1, "no contact with n1 for too long; starting an election")
    }

    fn report<T>(&self, read: impl FnOnce(&Reporter<'_>) -> T) -> T {
        let mut log = EventLog::default();
        log.follow(Arc::new(self.history.clone()), self.unrecorded.clone());
        let published = Published {
            dictionary: Arc::new(self.dictionary.clone()),
            term: self.term,
            commander: self.unrecorded.is_empty().then_some(NodeId(1)),
            commanding: false,
            seats: Default::default(),
        };
        let now = Now { instant: Instant(u64::MAX / 2), wall_ms: self.now_ms };
        read(&Reporter {
            now,
            log: &log,
            published: &published,
            problems: &self.problems,
            forecast: Some(&self.forecast),
        })
    }

    /// The incidents after the mesh was formed.
    fn incidents(&self) -> Vec<IncidentStatus> {
        self.report(|reporter| reporter.list()).incidents.into_iter().filter(|it| it.began_ms > HOUR).collect()
    }

    #[track_caller]
    fn only(&self) -> IncidentStatus {
        let incidents = self.incidents();
        assert_eq!(incidents.len(), 1, "{incidents:#?}");
        incidents[0].clone()
    }

    fn titles(&self) -> Vec<String> {
        self.incidents().into_iter().map(|incident| incident.title).collect()
    }

    fn details(&self, id: u64) -> IncidentDetails {
        let describe = |recorded: &RecordedEvent| EventStatus {
            number: recorded.number,
            local: false,
            wall_ms: recorded.wall_ms,
            kind: format!("{:?}", recorded.event.kind),
            term: 0,
            version: 0,
            node: None,
            ranges: String::new(),
            text: String::new(),
        };
        self.report(|reporter| reporter.details(id, describe)).expect("the incident is kept")
    }
}

#[test]
fn the_copies_that_several_nodes_finish_in_one_entry_are_all_counted() {
    let mut mesh = Mesh::new();
    mesh.apply(Command::Admit(candidate(4, 1)));
    mesh.up(4);
    mesh.now_ms += HOUR;
    mesh.suspect(1, EXITED);
    mesh.lose(1, 2, EXITED);
    for state in [Loading, Serving] {
        let changes = mesh.dictionary.ranges().zip([3, 4].into_iter().cycle()).map(|((range, chain), node)| {
            let copy = Replica { node: NodeId(node), incarnation: mesh.incarnation(node), state };
            let cause = if state == Loading { Cause::Placement } else { Cause::CaughtUp(copy.node) };
            SetChain { range, expected: chain.epoch, holders: vec![chain.holders[0], copy], anew: false, cause }
        });
        let command = Command::SetChains(changes.collect());
        mesh.apply(command);
    }
    assert_eq!(mesh.incidents().iter().filter(|it| it.repair.starts_with("16 copies were rebuilt")).count(), 1);
}

#[test]
fn a_killed_node_is_one_incident_from_its_last_heartbeat_to_its_return() {
    let mut mesh = Mesh::new();
    let (began_ms, before) = (mesh.now_ms - 124, mesh.history.last());
    mesh.suspect(1, EXITED);
    assert_eq!((mesh.only().state, mesh.only().data), (State::Open, Data::Unknown));
    mesh.now_ms += 26;
    mesh.lose(1, 2, EXITED);
    mesh.copy(2, 3);
    assert_eq!(mesh.only().state, State::Mitigated);
    assert_eq!(mesh.only().repair, "16 copies were rebuilt on other nodes. n1 is still away.");

    mesh.now_ms += HOUR;
    mesh.restart(1);
    let ended_ms = mesh.now_ms;
    mesh.now_ms += 1000;
    mesh.set_chains(&[(2, Serving), (3, Serving), (1, Loading)], Cause::Placement);

    let incident = mesh.only();
    assert_eq!((incident.title.as_str(), incident.cause.as_str()), ("n1 exited", "The process of n1 exited."));
    assert_eq!(incident.impact, "16 ranges without a head for 150ms. 16 ranges short of copies for 2.1s.");
    assert_eq!(incident.repair, "16 copies were rebuilt on other nodes. n1 restarted and returned.");
    assert_eq!((incident.state, incident.data), (State::Closed, Data::Intact));
    assert_eq!((incident.began_ms, incident.ended_ms), (began_ms, Some(ended_ms)));
    let numbers: Vec<u64> = mesh.details(incident.id).events.iter().map(|event| event.number).collect();
    assert_eq!(numbers, Vec::from_iter(before + 1..=mesh.history.last()));
}

#[test]
fn a_flapping_node_is_one_incident_until_it_has_been_stable_for_ten_minutes() {
    let mut mesh = Mesh::new();
    for _ in 0..50 {
        mesh.suspect(2, SILENT);
        mesh.lose(2, 1, SILENT);
        mesh.up(2);
        mesh.copy(1, 2);
        mesh.now_ms += 5 * MINUTE;
    }
    let incident = mesh.only();
    assert_eq!((incident.unserved.ranges, incident.under_replicated.ms), (0, 50 * 2600));
    assert_eq!(incident.repair, "n2 returned without a restart.");
    mesh.now_ms += 6 * MINUTE;
    mesh.suspect(2, SILENT);
    assert_eq!(mesh.titles(), ["n2 failed 50 times", "n2 went silent"]);
}

#[test]
fn failures_are_one_incident_only_if_the_second_comes_before_the_repair_of_the_first() {
    for (is_repaired, titles) in [(false, &["n1 and n2 failed"][..]), (true, &["n1 exited", "n2 went silent"][..])] {
        let mut mesh = Mesh::new();
        mesh.suspect(1, EXITED);
        mesh.lose(1, 2, EXITED);
        if is_repaired {
            mesh.copy(2, 3);
        }
        mesh.now_ms += MINUTE;
        mesh.suspect(2, SILENT);
        assert_eq!(mesh.titles(), titles);
    }
}

#[test]
fn a_lost_commander_and_its_exit_are_one_incident_that_counts_from_the_loss() {
    let mut mesh = Mesh::new();
    mesh.term = Term(3);
    mesh.observe(2, 3000, mesh.miss_commander());
    mesh.now_ms += 100;
    mesh.suspect(1, "not seen in the 0.100s that this commander has waited for it; link broken");
    mesh.lose(1, 2, "");
    let incident = mesh.only();
    assert_eq!((incident.title.as_str(), incident.leaderless_ms, incident.unserved.ms), ("n1 exited", 3000, 3100));
    assert!(incident.cause.contains("n1 (the commander)"), "{}", incident.cause);
}

#[test]
fn a_commander_that_only_one_follower_missed_is_no_incident() {
    let mut mesh = Mesh::new();
    mesh.observe(2, 100, mesh.miss_commander());
    assert!(mesh.incidents().is_empty());
}

#[test]
fn an_outage_that_no_commander_can_record_is_shown_as_open() {
    let mut mesh = Mesh::new();
    let now = Now { instant: Instant(0), wall_ms: mesh.now_ms };
    let entry = RecordedEvent::new(0, now, mesh.miss_commander());
    mesh.unrecorded.push(UnrecordedEvent { sequence: 1, at: now.instant, entry });
    mesh.now_ms += MINUTE;
    let incident = mesh.only();
    assert_eq!((incident.id, incident.state, incident.duration_ms), (0, State::Open, MINUTE));
    assert_eq!(mesh.details(0).events.len(), 1);
}

#[test]
fn a_restart_of_all_nodes_tells_what_the_ranges_continued_from() {
    let lost = || vec![NodeId(1), NodeId(2)];
    let causes = [
        (Cause::Recalled { from: NodeId(1), lost: lost(), damaged: Vec::new(), is_intact: false }, Data::MaybeLost),
        (Cause::BegunAnew { from: None, lost: lost(), damaged: Vec::new() }, Data::Lost),
    ];
    for (cause, data) in causes {
        let mut mesh = Mesh::new();
        (1..=3).for_each(|node| mesh.restart(node));
        mesh.set_chains(&[(1, Serving)], cause);
        mesh.copy(1, 2);
        let incident = mesh.only();
        assert_eq!(
            (incident.title.as_str(), incident.state, incident.data),
            ("The whole mesh restarted", State::Closed, data)
        );
    }
}

#[test]
fn dropping_a_node_closes_its_incident_even_if_too_few_drones_remain() {
    let mut mesh = Mesh::new();
    mesh.suspect(2, EXITED);
    mesh.lose(2, 1, EXITED);
    mesh.suspect(3, EXITED);
    mesh.drop_node(2);
    assert_eq!(mesh.only().state, State::Open);
    mesh.drop_node(3);
    let incident = mesh.only();
    assert_eq!(incident.state, State::Closed);
    assert!(incident.repair.starts_with("n2 and n3 left the roster, dropped"), "{}", incident.repair);
    assert!(incident.repair.contains("fewer drones"), "{}", incident.repair);
}

#[test]
fn the_fault_of_a_running_node_is_open_while_the_node_reports_it() {
    let faults = [
        (HealthProblem::ArchiveFailed, "its archive has failed", Trigger::Archive),
        (HealthProblem::BrokenLink("n1".into()), "n1 and n2 cannot reach each other", Trigger::Link),
    ];
    for (problem, evidence, trigger) in faults {
        let mut mesh = Mesh::new();
        mesh.problems.insert(NodeId(2), vec![problem.clone()]);
        mesh.observe(1, 0, mesh.event(EventKind::Noticed, 2, 2, &format!("n2 is reachable but unhealthy: {problem}")));
        mesh.lose(2, 1, evidence);
        mesh.copy(1, 3);
        assert_eq!((mesh.only().nodes[0].cause, mesh.only().state), (trigger, State::Open));
        mesh.problems.clear();
        assert_eq!(mesh.only().state, State::Closed);
    }
}

#[test]
fn planned_changes_are_one_row_each_and_no_failures() {
    let mut mesh = Mesh::new();
    assert_eq!(mesh.report(|reporter| reporter.list()).incidents[0].title, "n2 and n3 joined");

    let handed_over = "this node is no longer the commander (term 2): handed over to n2";
    mesh.observe(1, 0, mesh.event(EventKind::CommanderLost, 3, 1, handed_over));
    mesh.set_chains(&[(2, Serving)], Cause::HandedOver { from: NodeId(1), to: NodeId(2) });
    mesh.suspect(1, EXITED);
    mesh.restart(1);
    mesh.copy(2, 1);

    mesh.now_ms += HOUR;
    mesh.apply(Command::Drain { node: NodeId(1), drains: true });
    mesh.set_chains(&[(2, Serving), (1, Serving), (3, Loading)], Cause::Placement);
    mesh.now_ms += HOUR;
    mesh.set_chains(&[(2, Serving), (1, Serving), (3, Serving)], Cause::CaughtUp(NodeId(3)));
    mesh.set_chains(&[(2, Serving), (3, Serving)], Cause::Left(NodeId(1)));
    mesh.apply(Command::Remove { node: NodeId(1), cause: Cause::Drained(NodeId(1)) });

    mesh.now_ms += HOUR;
    mesh.set_chains(&[(3, Serving), (2, Serving)], Cause::HandedOver { from: NodeId(2), to: NodeId(3) });
    assert_eq!(mesh.titles(), ["n1 restarted gracefully", "n1 drained and left", "Ranges were rebalanced"]);
    assert!(mesh.incidents().iter().all(|it| (it.kind, it.state) == (Kind::Change, State::Closed)));
}

#[test]
fn a_node_without_replicas_reports_its_shutdown_once_and_is_no_failure() {
    let mut mesh = Mesh::new();
    let shutdown = Proposal::Report(Box::new(Report::Shutdown(NodeId(3))));
    let (_, events) = mesh.dictionary.apply_proposal(&shutdown);
    mesh.history.track_applied(mesh.now_ms, &shutdown, &events, &mesh.dictionary);
    assert!(matches!(mesh.dictionary.apply_proposal(&shutdown).0, Applied::Nothing(_)));
    mesh.suspect(3, EXITED);
    mesh.restart(3);
    assert_eq!(mesh.titles(), ["n3 restarted gracefully"]);
    assert!(matches!(mesh.dictionary.apply_proposal(&shutdown).0, Applied::Changed(_)));
}

#[test]
fn neither_moves_nor_changes_displace_a_failure() {
    let mut mesh = Mesh::new();
    mesh.suspect(1, EXITED);
    mesh.lose(1, 2, EXITED);
    mesh.copy(2, 3);
    mesh.restart(1);
    let failure = mesh.only();
    for (from, to) in [(2, 3), (3, 2)].into_iter().cycle().take(600) {
        mesh.now_ms += MINUTE;
        mesh.set_chains(&[(to, Serving), (from, Serving)], Cause::HandedOver { from: NodeId(from), to: NodeId(to) });
    }
    let details = mesh.details(failure.id);
    assert_eq!((details.incident, details.missed), (failure, 2));
    assert!(mesh.incidents().len() < 100);
}

#[test]
fn a_node_that_is_still_away_outlasts_hundreds_of_later_failures() {
    let mut mesh = Mesh::new();
    mesh.suspect(3, EXITED);
    for _ in 0..300 {
        mesh.now_ms += HOUR;
        mesh.suspect(2, SILENT);
        mesh.up(2);
    }
    let titles = mesh.titles();
    assert!(titles[0] == "n3 exited" && (150..250).contains(&titles.len()), "{} incidents", titles.len());
}

#[test]
fn a_snapshot_keeps_the_incidents_from_level_9_on_and_has_none_below() {
    for (level, is_recorded) in [(FeatureLevel::OBSERVABILITY, false), (FeatureLevel::KEY_GROUPS, true)] {
        let mut mesh = Mesh::at(level);
        mesh.suspect(1, EXITED);
        let history = Arc::new(mesh.history.clone());
        let (_, decoded) = decode_snapshot(&encode_snapshot(&mesh.dictionary, &history)).expect("a snapshot");
        assert_eq!(decoded, history);
        assert_eq!(decoded.incidents().is_empty(), !is_recorded);
        assert_eq!(mesh.report(|reporter| reporter.list()).recording, is_recorded);
    }
}

#[test]
fn a_merge_is_no_incident_whether_it_is_called_off_or_done() {
    let mut mesh = Mesh::new();
    let before = mesh.history.incidents().clone();
    mesh.set_chains(&[(1, Serving), (2, Serving)], Cause::CalledOff);
    let seal = |epoch| keyval_types::Stamp { epoch, ..Default::default() };
    let parents: Vec<_> = mesh.dictionary.shard_chains().map(|(shard, chain)| (shard, seal(chain.epoch))).collect();
    let children = vec![parents.iter().map(|(shard, _)| shard.first_range()).collect()];
    let merge = Proposal::Regroup(keyval_messages::node::Regroup { parents, children });
    let (_, events) = mesh.dictionary.apply_proposal(&merge);
    mesh.history.track_applied(mesh.now_ms, &merge, &events, &mesh.dictionary);
    assert_eq!(mesh.dictionary.shard_chains().count(), 1);
    assert_eq!(*mesh.history.incidents(), before);
}

#[test]
fn a_spread_is_an_incident_when_it_is_announced_and_another_when_it_begins() {
    let mut mesh = Mesh::new();
    let reason = "it is nearly full; up to 30% of its commands cost more";
    mesh.forecast.will_spread = Some(reason.into());
    let announcement = mesh.event(EventKind::Noticed, 2, 1, &format!("{ANNOUNCEMENT}{reason}"));
    mesh.observe(1, 0, Event { node: None, ..announcement });
    let announced = mesh.only();
    assert_eq!((announced.state, announced.title.as_str()), (State::Open, "The mesh is close to spreading"));
    assert!(announced.cause.contains(reason) && announced.repair.contains("placement.spread never"), "{announced:?}");

    let begun = Event { node: None, ..mesh.event(EventKind::SettingChanged, 2, 1, "the mesh is being spread") };
    let proposal = GroupChange::SpreadUrgently(reason.into()).to_proposal();
    mesh.history.track_applied(mesh.now_ms, &proposal, &[begun], &mesh.dictionary);
    let states = |mesh: &Mesh| mesh.incidents().iter().map(|it| it.state).collect::<Vec<_>>();
    assert_eq!(states(&mesh), [State::Closed, State::Open]);
    mesh.set_chains(&[(1, Serving), (2, Serving), (3, Loading)], Cause::Placement);
    mesh.set_chains(&[(1, Serving), (2, Serving), (3, Serving)], Cause::CaughtUp(NodeId(3)));
    assert_eq!(states(&mesh), [State::Closed, State::Closed]);
    let spread = mesh.incidents().remove(1);
    assert_eq!(spread.title, "The mesh was spread");
    assert!(spread.cause.contains(reason) && spread.repair.contains("packs it again"), "{spread:?}");
    let history = Arc::new(mesh.history);
    assert_eq!(decode_snapshot(&encode_snapshot(&mesh.dictionary, &history)).unwrap().1, history);
}
