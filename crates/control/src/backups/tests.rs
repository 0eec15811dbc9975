//! Schedulers around one dictionary, in which each proposal is committed at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_messages::node::Proposal;
use keyval_messages::ownership::{Applied, Cause, Command, MemberState, MeshSettings};
use keyval_types::{FeatureLevel, Incarnation, Instant, MeshId, NodeId, Now, Term};

use super::*;
use keyval_dictionary::Published;
use keyval_dictionary::backups::{BackupChange, Completed, Plan, Schedule};
use keyval_dictionary::test_support::candidate;
use keyval_dictionary::{Dictionary, decode_snapshot, encode_snapshot};
use keyval_types::Machine;

const SECOND: u64 = 1000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// 2027-01-01T00:00:00Z, a Friday.
const NEW_YEAR: u64 = 1_798_761_600_000;

#[derive(Clone, Copy, Debug, PartialEq)]
struct Taken {
    node: u64,
    number: u64,
    scheduled_ms: u64,
}

struct TestMesh {
    dictionary: Dictionary,
    commander: u64,
    schedulers: BTreeMap<u64, Scheduler>,
    now: Now,
    taken: Vec<Taken>,
    cancelled: Vec<u64>,
    events: Vec<String>,
}

fn plan(schedule: &str) -> Option<Plan> {
    Some(Plan { schedule: schedule.into(), target: "/backups".into(), keep: 3 })
}

impl TestMesh {
    /// Three drones, a minute into the year. The second is the commander.
    fn at_level(level: FeatureLevel, plans: [Option<Plan>; 3]) -> Self {
        let settings = MeshSettings { ranges: 16, ..MeshSettings::default() };
        let mut mesh = Self {
            dictionary: Dictionary::bootstrap_at(level, MeshId(1), settings, candidate(1, 1)),
            commander: 2,
            schedulers: BTreeMap::new(),
            now: Now { instant: Instant(1), wall_ms: NEW_YEAR + MINUTE },
            taken: Vec::new(),
            cancelled: Vec::new(),
            events: Vec::new(),
        };
        (1..).zip(plans).for_each(|(node, plan)| mesh.start(node, 1, plan));
        mesh
    }

    fn with(schedule: &str) -> Self {
        Self::at_level(FeatureLevel::HIGHEST, [plan(schedule), plan(schedule), plan(schedule)])
    }

    fn start(&mut self, node: u64, incarnation: u64, plan: Option<Plan>) {
        self.dictionary.apply(&Command::Admit(candidate(node, incarnation)));
        self.schedulers.insert(node, Scheduler::new((NodeId(node), Incarnation(incarnation)), plan));
        self.set_standing(node, MemberState::Up);
    }

    fn set_standing(&mut self, node: u64, standing: MemberState) {
        let (node, incarnation) = (NodeId(node), self.dictionary.roster[&NodeId(node)].node.incarnation);
        self.dictionary.apply(&Command::Stand { node, incarnation, standing, evidence: String::new() });
        self.settle();
    }

    fn kill(&mut self, node: u64) {
        self.schedulers.remove(&node);
        let node = NodeId(node);
        self.dictionary.apply(&Command::Bury { node, incarnation: Incarnation(1), cause: Cause::Restarted(node) });
        self.settle();
    }

    fn step(&mut self, node: u64, input: Input) {
        let mut effects = Vec::new();
        self.schedulers.get_mut(&node).unwrap().step(self.now, input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Propose(change) => {
                    self.events.extend(
                        self.dictionary
                            .apply_proposal(&Proposal::Backups(change))
                            .1
                            .into_iter()
                            .map(|event| event.text),
                    );
                }
                Effect::Take { number, scheduled_ms } => self.taken.push(Taken { node, number, scheduled_ms }),
                Effect::Cancel => self.cancelled.push(node),
            }
        }
    }

    /// Gives all nodes the same dictionary, until none changes it any more.
    fn settle(&mut self) {
        loop {
            let (dictionary, commander) = (Arc::new(self.dictionary.clone()), Some(NodeId(self.commander)));
            for node in self.schedulers.keys().copied().collect::<Vec<_>>() {
                self.step(node, Input::Mesh { dictionary: dictionary.clone(), commander });
            }
            if self.dictionary.version == dictionary.version {
                return;
            }
        }
    }

    /// Lets time pass in one jump, and fires the timers that are due.
    fn pass(&mut self, ms: u64) {
        self.now = Now { instant: Instant(self.now.instant.0 + ms * 1_000_000), wall_ms: self.now.wall_ms + ms };
        let (now, version) = (self.now.instant, self.dictionary.version);
        for node in self.schedulers.keys().copied().collect::<Vec<_>>() {
            if self.schedulers[&node].deadline().is_some_and(|deadline| deadline <= now) {
                self.step(node, Input::Timer);
            }
        }
        if self.dictionary.version != version {
            self.settle();
        }
    }

    fn finish(&mut self, result: Result<(), &str>) {
        let Taken { node, number, .. } = *self.taken.last().unwrap();
        let backup = Completed { cut_ms: self.now.wall_ms, ..Completed::default() };
        self.step(node, Input::Finished { number, result: result.map(|()| backup).map_err(str::to_owned) });
        self.settle();
    }

    fn runners(&self) -> Vec<u64> {
        self.taken.iter().map(|taken| taken.node).collect()
    }

    fn times(&self) -> Vec<u64> {
        self.taken.iter().map(|taken| taken.scheduled_ms - NEW_YEAR).collect()
    }

    fn status(&self) -> Option<BackupStatus> {
        let (dictionary, commander) = (Arc::new(self.dictionary.clone()), Some(NodeId(self.commander)));
        let published =
            Published { dictionary, term: Term(1), commander, commanding: false, seats: Default::default() };
        BackupStatus::of(&published, self.now.wall_ms)
    }

    fn findings(&self) -> Vec<String> {
        self.status().unwrap().problems().into_iter().map(|problem| problem.code).collect()
    }
}

#[test]
fn a_first_backup_at_once_is_retried_like_any_other_and_followed_by_the_schedule() {
    let mut mesh = TestMesh::with("6h");
    mesh.schedulers.values_mut().for_each(|scheduler| scheduler.set_first_at_once(true));
    mesh.settle();
    mesh.finish(Err("the disk is full"));
    assert_eq!(mesh.times(), [MINUTE]);
    mesh.pass(5 * SECOND);
    mesh.finish(Ok(()));
    mesh.pass(HOUR);
    mesh.pass(5 * HOUR);
    assert_eq!(mesh.times(), [MINUTE, MINUTE + 5 * SECOND, 6 * HOUR]);
}

#[test]
fn schedules_are_intervals_or_cron_expressions_in_utc() {
    for (text, latest, next) in [
        ("6h", 0, 6 * HOUR),
        ("1h 30m", 90 * MINUTE, 3 * HOUR),
        ("30 2 * * *", 150 * MINUTE, DAY + 150 * MINUTE),
        ("*/20 * * * * *", 150 * MINUTE, 150 * MINUTE + 20 * SECOND),
        ("0 1 * * FRI", HOUR, 7 * DAY + HOUR),
        ("@daily", 0, DAY),
    ] {
        let (schedule, now): (Schedule, u64) = (text.parse().unwrap(), NEW_YEAR + 150 * MINUTE + 1);
        assert_eq!((schedule.latest(now) - NEW_YEAR, schedule.next_after(now) - NEW_YEAR), (latest, next), "{text}");
    }
    for text in ["", "0s", "500ms", "5M", "2years", "often", "61 * * * *", "0 0 31 2 *", "0 0 0 1 1 * 2030", "@reboot"]
    {
        assert!(text.parse::<Schedule>().is_err(), "{text}");
    }
}

#[test]
fn each_backup_is_taken_once_and_by_the_same_node_whoever_commands() {
    let mut mesh = TestMesh::with("1h");
    mesh.pass(58 * MINUTE);
    assert!(mesh.taken.is_empty());
    mesh.pass(MINUTE);
    for commander in [1, 3] {
        mesh.commander = commander;
        mesh.settle();
        mesh.finish(Ok(()));
        mesh.pass(HOUR);
    }
    assert_eq!((mesh.runners(), mesh.times()), (vec![2, 2, 2], vec![HOUR, 2 * HOUR, 3 * HOUR]));
    assert!(mesh.cancelled.is_empty() && mesh.findings().is_empty());
}

#[test]
fn another_node_repeats_the_backup_of_a_killed_one_under_the_same_name() {
    let mut mesh = TestMesh::with("1h");
    mesh.pass(HOUR);
    mesh.commander = 3;
    mesh.kill(2);
    mesh.finish(Ok(()));
    assert_eq!((mesh.runners(), mesh.times()), (vec![2, 3], vec![HOUR, HOUR]));
    let status = mesh.status().unwrap();
    assert_eq!((status.outcome.as_str(), status.last.unwrap().node.as_str()), ("ok", "n3"));
    assert!(mesh.events.iter().any(|text| text.starts_with("backup failed on n2")), "{:?}", mesh.events);
}

#[test]
fn a_suspect_runner_keeps_its_attempt_briefly_and_stops_when_it_has_lost_it() {
    let mut mesh = TestMesh::with("1h");
    mesh.pass(HOUR);
    mesh.set_standing(2, MemberState::Suspect);
    mesh.pass(9 * SECOND);
    assert_eq!(mesh.runners(), [2]);
    mesh.pass(SECOND);
    assert_eq!((mesh.runners(), mesh.cancelled.clone()), (vec![2, 1], vec![2]));
    let late = BackupChange::Complete { number: 1, backup: Completed::default() };
    assert!(matches!(mesh.dictionary.apply_proposal(&Proposal::Backups(late)).0, Applied::Nothing(_)));
}

#[test]
fn a_mesh_that_was_down_catches_up_once() {
    let mut mesh = TestMesh::with("1h");
    mesh.schedulers.clear();
    mesh.pass(3 * DAY);
    assert_eq!(mesh.findings(), ["backup-overdue"]);
    [2, 1, 3].into_iter().for_each(|node| mesh.start(node, 2, plan("1h")));
    mesh.finish(Ok(()));
    mesh.pass(30 * MINUTE);
    assert_eq!(mesh.times(), [3 * DAY]);
    assert!(mesh.findings().is_empty());
}

#[test]
fn failures_back_off_and_move_to_another_node() {
    let mut mesh = TestMesh::with("@daily");
    mesh.pass(DAY);
    for delay in [5, 15, 45, 135, 405, 1215, 3600, 3600] {
        mesh.finish(Err("the disk is full"));
        let attempts = mesh.taken.len();
        mesh.pass(delay * SECOND - 1);
        assert_eq!(mesh.taken.len(), attempts);
        mesh.pass(1);
    }
    assert_eq!(mesh.runners(), [2, 2, 2, 3, 3, 3, 1, 1, 1]);
    assert_eq!(mesh.findings(), ["backup-failed", "backup-overdue"]);
    let critical: Vec<bool> = mesh.status().unwrap().problems().iter().map(|problem| problem.grave).collect();
    assert_eq!(critical, [false, true]);
    mesh.finish(Ok(()));
    assert!(mesh.findings().is_empty());
}

#[test]
fn an_attempt_that_hangs_is_cancelled_and_reported() {
    let mut mesh = TestMesh::with("@daily");
    mesh.pass(DAY);
    mesh.pass(HOUR);
    assert_eq!(mesh.cancelled, [2]);
    assert!(mesh.status().unwrap().failure.unwrap().error.contains("did not finish within 1h"));
}

#[test]
fn a_backup_from_a_clock_that_was_far_ahead_does_not_stop_the_schedule() {
    let mut mesh = TestMesh::with("1h");
    mesh.pass(400 * DAY);
    mesh.finish(Ok(()));
    mesh.now.wall_ms = NEW_YEAR + HOUR;
    mesh.pass(MINUTE);
    mesh.finish(Ok(()));
    assert_eq!(mesh.times(), [400 * DAY, HOUR]);
}

#[test]
fn a_backup_follows_at_once_when_a_fast_clock_is_corrected() {
    let mut mesh = TestMesh::with("1h");
    mesh.pass(2 * HOUR);
    mesh.finish(Ok(()));
    mesh.now.wall_ms -= 10 * MINUTE;
    mesh.pass(MINUTE);
    assert_eq!(mesh.times().len(), 2);
}

#[test]
fn a_retry_under_a_sparser_schedule_is_named_after_the_last_backup() {
    let mut mesh = TestMesh::at_level(FeatureLevel::HIGHEST, [None, None, plan("1h")]);
    for result in [Ok(()), Err("the disk is full")] {
        mesh.pass(HOUR);
        mesh.finish(result);
    }
    mesh.start(3, 2, plan("@yearly"));
    mesh.pass(MINUTE);
    assert_eq!(mesh.times(), [HOUR, 2 * HOUR, 2 * HOUR + MINUTE]);
}

#[test]
fn only_nodes_with_a_schedule_take_backups_and_removing_it_ends_the_reports() {
    let mut mesh = TestMesh::at_level(FeatureLevel::HIGHEST, [None, None, plan("1h")]);
    mesh.pass(HOUR);
    mesh.start(1, 2, plan("2h"));
    assert_eq!(mesh.findings(), ["backup-settings-differ"]);
    mesh.start(1, 3, None);
    mesh.start(3, 2, None);
    assert_eq!((mesh.runners(), mesh.status()), (vec![3], None));
}

#[test]
fn the_state_survives_a_snapshot() {
    let mut mesh = TestMesh::with("1h");
    for result in [Ok(()), Err("unreachable")] {
        mesh.pass(HOUR);
        mesh.finish(result);
    }
    mesh.pass(MINUTE);
    let (decoded, _) = decode_snapshot(&encode_snapshot(&mesh.dictionary, &Arc::default())).unwrap();
    assert_eq!(decoded.backups(), mesh.dictionary.backups());
}
