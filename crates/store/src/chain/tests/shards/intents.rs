//! Prepared transactions that use several ranges of a shard. In a command, `@3` stands for a key of range 3.

use bytes::BytesMut;
use keyval_engine::commands::KeyMap;
use keyval_engine::commands::cross_range::batch::{Action, Prepare, Resolve, Share, Verdict, items, put_item};
use keyval_engine::commands::cross_range::{Copies, Division, Job, Layout, Participants};
use keyval_engine::commands::scripting::{ScriptLimits, Scripting};
use keyval_engine::keyspace::Ledger;
use keyval_messages::cross_range::AttemptId;
use keyval_messages::request::{BatchKind, RangeOperation};
use keyval_types::{Address, Database, KeyspaceEvents, RangeId};

use super::commands::{for_shard, key_in, shard_mesh};
use super::*;

const ID: AttemptId = AttemptId { node: C, incarnation: Incarnation(1), worker: 0, serial: 1 };
const MSET: &str = "MSET @3 three @4 four";
const SCRIPT: &str = "EVAL local~n=redis.call('incr',KEYS[1])~redis.call('set',KEYS[2],n)~return~n 2 @3 @4";

fn spanning(line: &str) -> RangeRequest {
    RangeRequest::command(Address::Coordinator(Database::ZERO), for_shard(line).words, true)
}

fn divide(line: &str) -> Division {
    Division::new([spanning(line)].iter(), false, |_| KeyMap::Sharded(16).into(), |_| Some(SHARD)).unwrap()
}

impl TestMesh {
    fn ask(&mut self, kind: BatchKind, range: RangeId, fill: impl FnOnce(&mut BytesMut)) -> Verdict {
        let mut payload = BytesMut::new();
        put_item(&mut payload, fill);
        let operation = RangeOperation::Batch(kind, payload.freeze());
        let request = RangeRequest::without_command(range, operation, kind == BatchKind::Prepare);
        let Reply::Bulk(verdicts) = self.run_request(request) else { panic!("no verdict") };
        Verdict::parse(items(&verdicts).next().unwrap(), &verdicts).unwrap()
    }

    /// Prepares commands with [`R`] as their anchor. Returns whether the head has accepted them.
    fn prepares(&mut self, division: &Division) -> bool {
        let mut participants = Vec::new();
        Participants::put(R, [R].into_iter(), &RANGES, &mut participants);
        let verdict = self.ask(BatchKind::Prepare, R, |item| {
            Prepare::put_header(ID, 0, &participants, item);
            Share::put_anchor(R, item);
            division.put_shares(0, item);
        });
        matches!(verdict, Verdict::Prepared(_))
    }

    fn end(&mut self, action: Action, ranges: &[RangeId]) -> Verdict {
        self.ask(BatchKind::Resolve, ranges[0], |item| Resolve::put(action, ID, ranges, item))
    }

    /// Fetches the keys of a script and runs it on them. None if either fails.
    fn run_on_copies(&mut self, line: &str) -> Option<(Division, Reply)> {
        let requests = [spanning(line)];
        let mut copies = Copies::new(&requests, KeyMap::Sharded(16).into())?;
        let Verdict::Fetched(records) = self.ask(BatchKind::Fetch, R, |item| copies.put_fetch(|_| true, item)) else {
            return None;
        };
        copies.add(&records).unwrap();
        let level = FeatureLevel::HIGHEST;
        let layout = Layout {
            sharded: 16,
            total: 16,
            pin_zero: false,
            events: KeyspaceEvents::NONE,
            level,
            follows_redis_8: false,
            groups: None,
        };
        let scripting = &|| Scripting::on_worker(Arc::default(), None, false);
        let job = Job { layout, now: self.now, seed: 1, limits: ScriptLimits::default(), clock: None, scripting };
        let (division, mut finished) = copies.run(&requests, &job, |_| Some(SHARD))?;
        Some((division, finished.remove(0).reply))
    }

    /// How many records of a table each of `RANGES` has.
    fn records(&self, id: NodeId, table: Ledger) -> [usize; 3] {
        RANGES.map(|range| self.nodes[&id].store.keyspace(range).unwrap().ledger(table).count())
    }

    /// Uses a session of its own, so that no other request waits behind it.
    fn submit_get(&mut self, at: NodeId, range: u16) -> u64 {
        let read = request(&format!("GET {}", key_in(range)));
        let ticket = self.submit_in(at, RangeRequest { to: RangeId(range).into(), session: 7, ..read });
        self.deliver();
        ticket
    }

    fn get(&mut self, range: u16) -> Reply {
        self.run_in(RangeId(range), &format!("GET {}", key_in(range)))
    }
}

#[test]
fn an_intent_is_one_record_in_one_write_and_locks_its_keys_in_every_range() {
    let mut mesh = shard_mesh();
    let before = mesh.inspect(A).applied.sequence.0;
    assert!(mesh.prepares(&divide(MSET)));
    assert_eq!(mesh.inspect(B).applied.sequence.0, before + 1);
    assert_eq!((mesh.records(B, Ledger::Intents), mesh.records(B, Ledger::Locks)), ([1, 0, 0], [0, 0, 0]));

    let read = mesh.submit_get(A, 4);
    assert_eq!(mesh.outcome(read), None);
    assert_eq!(mesh.run_in(RANGES[2], "APPEND k x"), Reply::Integer(2), "other keys are free");
    assert_eq!(mesh.end(Action::Apply, &RANGES), Verdict::Committed);
    assert_eq!(mesh.outcome(read), Some(&Outcome::Replied(Reply::bulk("four"))));
    assert_eq!((mesh.records(B, Ledger::Intents), mesh.records(B, Ledger::Decisions)), ([0, 0, 0], [1, 0, 0]));
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn a_new_head_has_the_locks_of_an_intent_from_its_full_copy() {
    let mut mesh = founder(Archiving::Off);
    mesh.regroup(&RANGES, &[&RANGES]);
    assert!(mesh.prepares(&divide(MSET)));
    mesh.add_replica(B);
    mesh.serving(&[B]);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease_all();
    let read = mesh.submit_get(B, 3);
    assert_eq!(mesh.outcome(read), None);
    assert_eq!(mesh.end(Action::Abort, &RANGES), Verdict::Aborted);
    assert_eq!(mesh.outcome(read), Some(&Outcome::Replied(Reply::Null)));
}

#[test]
fn an_intent_is_divided_for_a_split_and_each_child_applies_its_shares() {
    let mut mesh = shard_mesh();
    assert!(mesh.prepares(&divide(MSET)));
    mesh.regroup(&[R], &[&RANGES[..2], &RANGES[2..]]);
    assert_eq!(mesh.records(B, Ledger::Intents), [1, 1, 1]);
    assert_eq!(mesh.end(Action::Apply, &RANGES), Verdict::Elsewhere);
    assert_eq!(mesh.end(Action::Apply, &RANGES[..2]), Verdict::Committed);
    assert_eq!(mesh.get(3), Reply::bulk("three"));

    let read = mesh.submit_get(A, 4);
    assert_eq!(mesh.outcome(read), None);
    assert_eq!(mesh.end(Action::Apply, &RANGES[2..]), Verdict::Committed);
    assert_eq!(mesh.outcome(read), Some(&Outcome::Replied(Reply::bulk("four"))));
    assert_eq!((mesh.records(B, Ledger::Intents), mesh.records(B, Ledger::Locks)), ([0, 0, 0], [0, 0, 0]));
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn a_script_that_ran_on_copies_commits_only_if_its_commands_get_the_same_replies() {
    let mut mesh = shard_mesh();
    let (outdated, reply) = mesh.run_on_copies(SCRIPT).unwrap();
    assert_eq!(reply, Reply::Integer(1));
    mesh.run_request(for_shard("MSET @3 41 @4 0"));
    assert!(!mesh.prepares(&outdated));
    assert_eq!(mesh.records(A, Ledger::Intents), [0, 0, 0]);

    let (current, reply) = mesh.run_on_copies(SCRIPT).unwrap();
    assert_eq!(reply, Reply::Integer(42));
    mesh.run_request(for_shard("MSET @3 41 @4 unseen"));
    assert!(mesh.prepares(&current));
    assert!(mesh.run_on_copies(SCRIPT).is_none(), "locked keys are not fetched");
    assert_eq!(mesh.end(Action::Apply, &RANGES), Verdict::Committed);
    assert_eq!([mesh.get(3), mesh.get(4)], [Reply::bulk("42"), Reply::bulk("42")]);
}

#[test]
fn only_a_short_script_that_changes_its_small_declared_keys_runs_on_copies() {
    let mut mesh = shard_mesh();
    for source in [
        "return~redis.call('get',KEYS[1])",
        "redis.call('incr',KEYS[1])~return~redis.pcall('get','undeclared')",
        "redis.call('incr',KEYS[1])~return~redis.pcall('dbsize')",
        "redis.call('incr',KEYS[1])~return~redis.pcall('publish','channel','text')",
        "while~true~do~redis.pcall('incr',KEYS[1])~end",
        "redis.call('incr',KEYS[1])~while~true~do~end",
    ] {
        assert!(mesh.run_on_copies(&format!("EVAL {source} 2 @3 @4")).is_none(), "{source}");
    }
    assert!(mesh.run_on_copies(SCRIPT).is_some());
    mesh.run_in(RANGES[2], &format!("SET {} {}", key_in(4), "v".repeat(5_000)));
    assert!(mesh.run_on_copies(SCRIPT).is_none());
}
