//! A backup client copies a range while other clients write. Its copy plus the later writes must equal the head's data.

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use keyval_dictionary::log_entry;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::follow::{FollowPosition, FollowReply, HeadPosition, follow_command};
use keyval_messages::node::report::{self, FollowerProgress, Report};
use keyval_messages::node::{LogEntry, Proposal};
use keyval_messages::ownership::Pause;
use keyval_wire::codec;

#[derive(Default)]
struct Follower {
    copy: Keyspace,
    place: Option<FollowPosition>,
    begun: usize,
}

impl Follower {
    /// Sends one `MESH FOLLOW` for the writes up to `last`. Returns whether more is missing.
    fn submit(&mut self, mesh: &mut TestMesh, at: NodeId, last: Option<Sequence>) -> bool {
        let words = follow_command(R, self.place.as_ref(), last);
        let ticket = mesh.tickets;
        mesh.tickets += 1;
        let requests = vec![RangeRequest::command(R, words.into(), false)];
        mesh.step(at, Input::Batch { ticket, from: at, requests });
        mesh.deliver();
        let Some(Outcome::Replied(Reply::Bulk(bytes))) = mesh.outcome(ticket) else { panic!("an answer") };
        let reply: FollowReply = codec::decode(bytes).expect("what was encoded");
        if reply.anew {
            (self.copy, self.begun) = (Keyspace::new(), self.begun + 1);
        }
        reply.changes.iter().for_each(|change| self.copy.apply(change));
        let missing = reply.place.after.is_some() || reply.behind > 0;
        self.place = Some(reply.place);
        missing
    }

    fn has(&self, mesh: &TestMesh, at: NodeId) -> bool {
        let seen = mesh.inspect(at);
        let applied = self.place.as_ref().map(|place| place.applied);
        (applied, self.copy.digest(), self.copy.len()) == (Some(seen.applied), seen.digest, seen.len)
    }
}

fn write_something(mesh: &mut TestMesh, random: &mut ChaCha8Rng) {
    let key = random.gen_range(0..60);
    let words = match random.gen_range(0..100) {
        0 => "FLUSHALL".to_owned(),
        1..=20 => format!("DEL k{key}"),
        21..=30 => format!("PEXPIRE k{key} 900000"),
        31..=40 => format!("PERSIST k{key}"),
        41..=50 => format!("APPEND k{key} more"),
        _ => format!("SET k{key} {} PX 800000", random.gen_range(0..1_000_000)),
    };
    mesh.execute(A, &words);
}

fn small(backlog_writes: usize) -> Limits {
    Limits { chunk_bytes: 150, backlog_writes, ..unthrottled() }
}

fn heads_alone(limits: Limits) -> TestMesh {
    let mut mesh = TestMesh::with_limits(2, 2, limits);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease_all();
    mesh
}

#[test]
fn a_copy_plus_the_later_writes_equals_the_heads_data() {
    for (seed, joined) in (0..40).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut mesh = heads_alone(small(10_000));
        if joined {
            mesh.join(B);
            mesh.promote(B);
            mesh.advance(600);
            mesh.lease_all();
        }
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut follower = Follower::default();
        (0..100).for_each(|_| write_something(&mut mesh, &mut random));
        for _ in 0..60 {
            (0..random.gen_range(0..4)).for_each(|_| write_something(&mut mesh, &mut random));
            follower.submit(&mut mesh, A, None);
        }
        while follower.submit(&mut mesh, A, None) {}
        assert!(follower.has(&mesh, A), "seed {seed}, joined {joined}");
        assert_eq!(follower.begun, 1, "seed {seed}, joined {joined}");
    }
}

#[test]
fn the_next_head_continues_from_the_followers_position() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET a 1");
    let mut follower = Follower::default();
    while follower.submit(&mut mesh, A, None) {}
    mesh.execute(A, "SET b 2");
    mesh.serving(&[B]);
    mesh.adopt_all();
    mesh.advance(2_000);
    mesh.lease_all();
    mesh.execute(B, "SET c 3");
    while follower.submit(&mut mesh, B, None) {}
    assert!(follower.has(&mesh, B));
    assert_eq!(follower.begun, 1);
}

/// Reports that the continuous backup has stored its log up to now.
fn report_stored(mesh: &mut TestMesh) {
    mesh.advance(1);
    let progress = FollowerProgress { as_of_ms: mesh.now.wall_ms, reported_ms: mesh.now.wall_ms, failure: None };
    let proposal = Proposal::Report(Box::new(Report::Progress(report::Follower::BackupLog, Some(progress))));
    let entry = LogEntry { wall_ms: Some(mesh.now.wall_ms), observations: Vec::new(), proposal: Some(proposal) };
    let mut dictionary = Dictionary::clone(&mesh.dictionary);
    log_entry::replay(&log_entry::encode(entry), &mut dictionary).unwrap();
    mesh.dictionary = Arc::new(dictionary);
    mesh.advance(1);
    mesh.adopt_all();
}

#[test]
fn every_replica_keeps_the_writes_that_the_continuous_backup_has_not_stored_within_its_limit() {
    let limit = 300_000;
    let mut mesh = TestMesh::with_limits(2, 2, Limits { backlog_bytes: limit, ..unthrottled() }).chained(&[A, B]);
    let kept = |mesh: &TestMesh| mesh.nodes[&B].store.progress(R).expect("it holds the range").backlog;
    report_stored(&mut mesh);
    mesh.overwrite(1, 200);
    assert!(kept(&mesh) > 200_000, "{}", kept(&mesh));
    mesh.overwrite(1, 200);
    assert!(kept(&mesh) <= limit, "{}", kept(&mesh));
    for _ in 0..2 {
        report_stored(&mut mesh);
        mesh.overwrite(1, 1);
    }
    assert!(kept(&mesh) < 20_000, "{}", kept(&mesh));
}

#[test]
fn a_follower_that_falls_behind_the_backlog_restarts() {
    let mut mesh = TestMesh::with_limits(2, 2, small(3));
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease_all();
    let mut follower = Follower::default();
    mesh.execute(A, "SET a 1");
    while follower.submit(&mut mesh, A, None) {}
    (0..9).for_each(|n| drop(mesh.execute(A, &format!("SET k{n} {n}"))));
    while follower.submit(&mut mesh, A, None) {}
    assert!(follower.has(&mesh, A));
    assert_eq!(follower.begun, 2);
}

#[test]
fn no_write_after_the_requested_one_is_sent() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let mut follower = Follower::default();
    while follower.submit(&mut mesh, A, None) {}
    mesh.execute(A, "SET a 1");
    let (cut, digest) = (mesh.inspect(A).applied, mesh.inspect(A).digest);
    mesh.execute(A, "SET a 2");
    assert!(follower.submit(&mut mesh, A, Some(cut.sequence)));
    assert_eq!((follower.place.map(|place| place.applied), follower.copy.digest()), (Some(cut), digest));
}

#[test]
fn a_sole_head_keeps_a_backlog_only_while_it_is_followed() {
    let mut mesh = heads_alone(unthrottled());
    let kept = |mesh: &TestMesh| mesh.nodes[&A].store.progress(R).expect("it holds the range").backlog;
    mesh.execute(A, "SET a 1");
    assert_eq!(kept(&mesh), 0);
    Follower::default().submit(&mut mesh, A, None);
    mesh.execute(A, "SET a 2");
    assert!(kept(&mesh) > 0);
    mesh.advance(61_000);
    mesh.lease_all();
    mesh.execute(A, "SET a 3");
    mesh.execute(A, "SET a 4");
    assert_eq!(kept(&mesh), 0);
}

#[test]
fn a_head_reports_its_stamp_and_whether_writes_are_paused() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET a 1");
    let stamps = |mesh: &mut TestMesh| match mesh.execute(A, "MESH STAMPS") {
        Some(Outcome::Replied(Reply::Bulk(bytes))) => codec::decode::<HeadPosition>(&bytes).expect("what was encoded"),
        other => panic!("{other:?}"),
    };
    assert_eq!(stamps(&mut mesh), HeadPosition { applied: mesh.inspect(A).applied, paused: None });
    mesh.apply(&Command::Pause(Some(Pause { by: B, since_ms: 7, for_ms: Some(9) })));
    mesh.adopt_all();
    assert_eq!(stamps(&mut mesh).paused, Some((7, B.0)));
    // `MESH STAMPS` does not report a write that is not on all replicas yet, because it could still be lost.
    mesh.apply(&Command::Pause(None));
    mesh.adopt_all();
    mesh.break_link(A, B);
    mesh.submit(A, "SET a 2");
    let asked = mesh.submit(A, "MESH STAMPS");
    assert_eq!(mesh.outcome(asked), None);
}

#[test]
fn a_followed_head_keeps_a_backlog_larger_than_its_copy() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let mut follower = Follower::default();
    while follower.submit(&mut mesh, A, None) {}
    mesh.overwrite(1, 100);
    while follower.submit(&mut mesh, A, None) {}
    assert!(follower.has(&mesh, A));
    assert_eq!(follower.begun, 1);
}
