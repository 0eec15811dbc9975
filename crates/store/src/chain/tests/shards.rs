//! Tests of shards: one log for several ranges, splits and merges, and what survives them.

pub(super) mod commands;
mod intents;
mod old_copies;
mod pending_joins;
mod resuming;
mod rewinds;

use keyval_dictionary::log_entry;
use keyval_messages::follow::{FollowPosition, FollowReply, follow_command};
use keyval_messages::node::{LogEntry, Proposal, Regroup};
use keyval_types::{RangeId, ShardId};
use keyval_wire::codec;

use super::archiving::archived_range;
use super::*;
use crate::exactly_once::{Attempt, Sender, WriteId};
use crate::store::Archiving;

const BEHIND: Archiving = Archiving::Behind(Duration::from_millis(200));

/// The ranges of the shard under test. They are not adjacent.
const RANGES: [RangeId; 3] = [R, RangeId(3), RangeId(4)];

impl TestMesh {
    /// Has A seal these shards, and commits their regrouping. No node adopts it yet.
    fn commit_regroup(&mut self, parents: &[RangeId], children: &[&[RangeId]]) {
        let parents: Vec<ShardId> = parents.iter().copied().map(ShardId::starting_at).collect();
        for shard in parents.iter().copied() {
            self.step(A, Input::Seal { shard, epoch: self.dictionary.chain_of(shard).epoch });
        }
        self.deliver();
        self.sync_all_archives(&[A, B, C]);
        let parents = parents.iter().map(|shard| (*shard, self.nodes[&A].sealed[shard])).collect();
        let regroup = Regroup { parents, children: children.iter().map(|ranges| ranges.to_vec()).collect() };
        let entry = LogEntry { wall_ms: None, observations: Vec::new(), proposal: Some(Proposal::Regroup(regroup)) };
        let mut dictionary = Dictionary::clone(&self.dictionary);
        log_entry::replay(&log_entry::encode(entry), &mut dictionary).unwrap();
        assert!(dictionary.version > self.dictionary.version, "the regroup was refused");
        self.dictionary = Arc::new(dictionary);
    }

    fn regroup(&mut self, parents: &[RangeId], children: &[&[RangeId]]) {
        self.commit_regroup(parents, children);
        self.adopt_all();
        self.lease_all();
        self.deliver();
    }

    fn submit_in(&mut self, at: NodeId, request: RangeRequest) -> u64 {
        let ticket = self.tickets;
        self.tickets += 1;
        self.step(at, Input::Batch { ticket, from: C, requests: vec![request] });
        ticket
    }

    fn run_in(&mut self, range: RangeId, line: &str) -> Reply {
        self.run_request(RangeRequest { to: range.into(), ..request(line) })
    }

    fn run_request(&mut self, request: RangeRequest) -> Reply {
        let chain = self.dictionary.chain(request.range());
        let head = chain.holders[0].node;
        let is_last_copy = chain.serving().count() == 1;
        let ticket = self.submit_in(head, request);
        self.deliver();
        if is_last_copy {
            self.sync_all_archives(&[head]);
        }
        let Some(Outcome::Replied(reply)) = self.outcome(ticket) else { panic!("{:?}", self.outcome(ticket)) };
        reply.clone()
    }

    fn digests(&self, id: NodeId) -> [Option<u64>; 3] {
        RANGES.map(|range| self.nodes[&id].store.digest(range))
    }

    fn add_replica(&mut self, joiner: NodeId) {
        self.join(joiner);
        self.sync_all_archives(&[A, B, C]);
        self.promote(joiner);
        self.advance(600);
        self.lease_all();
        self.deliver();
    }

    fn flush_archives(&mut self) {
        self.advance(200);
        self.sync_all_archives(&[A, B, C]);
        self.lease_all();
    }

    /// Restarts a node with these ranges from the records of an archive.
    fn restart_from(&mut self, id: NodeId, records: &[Record], ranges: &[RangeId]) {
        self.restart(id);
        self.apply(&Command::Admit(candidate(id, self.nodes[&id].incarnation)));
        for range in ranges.iter().copied() {
            let (archived, keyspace) = archived_range(records, range).unwrap();
            self.nodes.get_mut(&id).unwrap().store.install_archived(range, archived, keyspace);
        }
    }

    fn offered_copy(&mut self, id: NodeId) -> Option<Stamp> {
        let input = Input::Recollect { id: 1, ranges: vec![(R, self.chain().epoch)] };
        let mut effects = Vec::new();
        self.nodes.get_mut(&id).unwrap().store.step(self.now, input, &mut effects);
        let copies = |effect| if let Effect::Recollected { copies, .. } = effect { Some(copies) } else { None };
        effects.into_iter().find_map(copies).unwrap()[0].1
    }

    fn follow(&mut self, range: RangeId, position: Option<&FollowPosition>) -> FollowReply {
        let words = follow_command(RangeId(0), position, None);
        let Reply::Bulk(bytes) = self.run_request(RangeRequest::command(range, words.into(), false)) else { panic!() };
        codec::decode(&bytes).unwrap()
    }
}

/// A founder whose `RANGES` are shards of their own, with a key in each.
fn founder(archiving: Archiving) -> TestMesh {
    let mut mesh = TestMesh::with_limits(3, 2, Limits { archiving, ..unthrottled() }).chained(&[A]);
    for range in RANGES {
        mesh.run_in(range, &format!("SET k {range}"));
    }
    mesh
}

/// `RANGES` are one shard, with the chain A, B.
fn merged_pair(archiving: Archiving) -> TestMesh {
    let mut mesh = founder(archiving);
    mesh.regroup(&RANGES, &[&RANGES]);
    mesh.add_replica(B);
    mesh
}

#[test]
fn writes_to_several_ranges_of_a_shard_share_one_message() {
    let mut mesh = merged_pair(Archiving::Off);
    assert_eq!(mesh.digests(B), mesh.digests(A), "the full copy has every range");
    let requests = RANGES.map(|range| RangeRequest { to: range.into(), ..request("APPEND k x") }).into();
    mesh.step(A, Input::Batch { ticket: 100, from: C, requests });
    assert_eq!(mesh.links[&(A, B, false)].len(), 1);
    mesh.deliver_one(A, B, false);
    assert_eq!(mesh.links[&(B, A, false)].len(), 1);
    assert_eq!(mesh.outcome(100), None);
    mesh.deliver();
    assert!((100..103).all(|ticket| mesh.outcome(ticket) == Some(&Outcome::Replied(Reply::Integer(2)))));
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn a_split_and_a_merge_copy_no_key_and_wait_for_no_lease() {
    let mut mesh = merged_pair(BEHIND);
    let before = (mesh.nodes[&A].store.transfers(), mesh.now.instant);
    mesh.regroup(&[R], &[&RANGES[..1], &RANGES[1..]]);
    RANGES.into_iter().for_each(|range| assert_eq!(mesh.run_in(range, "APPEND k x"), Reply::Integer(2)));
    mesh.regroup(&RANGES[..2], &[&RANGES]);
    RANGES.into_iter().for_each(|range| assert_eq!(mesh.run_in(range, "APPEND k y"), Reply::Integer(3)));
    assert_eq!((mesh.nodes[&A].store.transfers(), mesh.now.instant), before);
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn a_seal_is_reported_only_once_every_archive_has_it_and_reads_go_on() {
    let mut mesh = merged_pair(BEHIND);
    mesh.nodes.get_mut(&A).unwrap().sealed.clear();
    mesh.step(A, Input::Seal { shard: SHARD, epoch: mesh.chain().epoch });
    mesh.deliver();
    mesh.sync_all_archives(&[A]);
    assert!(mesh.nodes[&A].sealed.is_empty());
    mesh.sync_all_archives(&[B]);
    let seal = mesh.nodes[&A].sealed[&SHARD];
    for range in RANGES {
        assert_eq!(archived_range(&mesh.nodes[&B].synced, range).unwrap().0.applied, seal);
    }
    assert_eq!(mesh.read(A, "k").as_deref(), Some("0"));
    assert_eq!(mesh.execute(A, "SET k later"), None, "a write waits");
}

#[test]
fn a_write_that_waits_for_a_split_goes_back_to_its_router_and_runs_once_in_the_new_shard() {
    let mut mesh = merged_pair(Archiving::Off);
    mesh.commit_regroup(&[R], &[&RANGES[..1], &RANGES[1..]]);
    let increment = RangeRequest { to: RANGES[2].into(), ..request("INCR counter") };
    let ticket = mesh.submit_in(A, increment.clone());
    mesh.adopt_all();
    mesh.lease_all();
    mesh.deliver();
    assert!(matches!(mesh.outcome(ticket), Some(Outcome::NotApplied(NotApplied::NotHead(_)))));
    assert_eq!(mesh.run_request(increment), Reply::Integer(1));
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn a_resent_write_runs_once_although_its_shard_has_split_and_its_head_has_failed() {
    let mut mesh = merged_pair(Archiving::Off);
    let sender = Sender { node: C, incarnation: Incarnation(1), source: 0 };
    let send = |mesh: &mut TestMesh, attempt| {
        let id = WriteId { sender, number: 1, low_water: 0, version: mesh.dictionary.version, attempt };
        mesh.run_request(RangeRequest { id: Some(id), ..request("INCR n") })
    };
    assert_eq!(send(&mut mesh, Attempt::First), Reply::Integer(1));
    mesh.regroup(&[R], &[&RANGES[..1], &RANGES[1..]]);
    mesh.serving(&[B]);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease_all();
    let in_doubt = Attempt::InDoubt(mesh.chain().generation);
    assert_eq!(send(&mut mesh, in_doubt), Reply::Integer(1));
}

#[test]
fn a_replica_that_skips_the_epoch_of_a_merge_takes_over_with_all_data() {
    let mut mesh = merged_pair(Archiving::Off);
    mesh.regroup(&[R], &[&RANGES[..1], &RANGES[1..]]);
    mesh.run_in(RANGES[2], "SET k last");
    let digests = mesh.digests(A);
    mesh.commit_regroup(&RANGES[..2], &[&RANGES]);
    mesh.serving(&[B]);
    mesh.adopt(B);
    mesh.lease(B);
    assert!(!mesh.answers(B), "A may still hold its lease");
    mesh.advance(600);
    mesh.lease(B);
    assert_eq!(mesh.run_in(RANGES[2], "GET k"), Reply::bulk("last"));
    assert_eq!(mesh.digests(B), digests);
}

#[test]
fn a_restarted_replica_catches_up_from_the_backlog_although_its_ranges_have_different_stamps() {
    let mut mesh = merged_pair(BEHIND);
    for range in [RANGES[1], RANGES[2], RANGES[1]] {
        mesh.run_in(range, "APPEND k x");
        mesh.flush_archives();
    }
    let records = mesh.nodes[&B].synced.clone();
    mesh.restart_from(B, &records, &RANGES);
    mesh.serving(&[A]);
    mesh.adopt_all();
    mesh.lease(A);
    mesh.run_in(R, "SET k missed");
    let before = mesh.nodes[&A].store.transfers();
    mesh.add_replica(B);
    let after = mesh.nodes[&A].store.transfers();
    assert_eq!((after.streamings, after.writes_repaired), (before.streamings, before.writes_repaired + 1));
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn a_copy_that_lacks_a_write_of_one_parent_ranks_lower_and_is_replaced() {
    let mut mesh = merged_pair(BEHIND);
    mesh.regroup(&[R], &[&RANGES[..1], &RANGES[1..]]);
    mesh.flush_archives();
    let outdated = mesh.nodes[&B].synced.clone();
    mesh.run_in(R, "SET k later");
    (0..5).for_each(|_| drop(mesh.run_in(RANGES[1], "APPEND k x")));
    mesh.commit_regroup(&RANGES[..2], &[&RANGES]);
    let sealed = mesh.nodes[&B].synced.clone();
    let base = mesh.dictionary.shard_with(R).base();

    mesh.restart_from(B, &sealed, &RANGES);
    mesh.serving(&[A]);
    mesh.adopt_all();
    assert_eq!(mesh.offered_copy(B), Some(base), "the merge is in the dictionary and in no archive");

    let is_first = |record: &&Record| record.range == R;
    let mixed: Vec<Record> =
        outdated.iter().filter(is_first).chain(sealed.iter().filter(|it| !is_first(it))).cloned().collect();
    mesh.restart_from(B, &mixed, &RANGES);
    mesh.adopt_all();
    assert!(mesh.offered_copy(B).is_some_and(|stamp| stamp < base));
    mesh.lease(A);
    mesh.add_replica(B);
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn a_shard_recovers_its_other_ranges_if_the_only_archive_has_lost_one() {
    let mut mesh = founder(BEHIND);
    mesh.regroup(&RANGES, &[&RANGES]);
    mesh.run_in(RANGES[2], "SET k last");
    mesh.flush_archives();
    let records = mesh.nodes[&A].synced.clone();
    let last = mesh.inspect(A).applied;
    mesh.restart_from(A, &records, &[R, RANGES[2]]);
    mesh.adopt(A);
    assert!(mesh.offered_copy(A).is_some_and(|stamp| stamp < mesh.dictionary.shard_with(R).base()));

    let holders = vec![Replica { node: A, incarnation: Incarnation(2), state: ReplicaState::Serving }];
    let cause = Cause::Recalled { from: A, lost: vec![A], damaged: Vec::new(), is_intact: false };
    mesh.apply(&Command::SetChains(vec![SetChain {
        range: R,
        expected: mesh.chain().epoch,
        holders,
        anew: true,
        cause,
    }]));
    mesh.adopt(A);
    mesh.advance(600);
    mesh.lease(A);
    assert!(mesh.inspect(A).applied > last, "no complete copy may match the result");
    assert_eq!(RANGES.map(|range| mesh.run_in(range, "GET k")), [Reply::bulk("0"), Reply::Null, Reply::bulk("last")]);
}

#[test]
fn a_follower_gets_only_its_range_and_keeps_its_place_through_a_split() {
    let mut mesh = merged_pair(Archiving::Off);
    let range = RANGES[1];
    let copied = mesh.follow(range, None);
    assert!(copied.anew && copied.changes.len() == 1);
    RANGES.into_iter().for_each(|range| drop(mesh.run_in(range, "SET other v")));
    let followed = mesh.follow(range, Some(&copied.place));
    assert_eq!((followed.anew, followed.changes.len(), followed.behind), (false, 1, 0));

    mesh.regroup(&[R], &[&RANGES[..1], &RANGES[1..]]);
    mesh.run_in(range, "DEL other");
    let continued = mesh.follow(range, Some(&followed.place));
    assert_eq!((continued.anew, continued.changes.len()), (false, 1));
    assert!(mesh.follow(range, Some(&copied.place)).anew, "the parent's backlog is gone");
}

#[test]
fn a_merge_waits_for_the_ranges_of_another_worker() {
    let mut mesh = TestMesh::with_workers(3, 1, unthrottled(), 2).chained(&[A]);
    let config = Config { me: A, incarnation: Incarnation(1), worker: 1, workers: 2, park: PARK };
    let mut other = Store::with_limits(config, unthrottled());
    let mut on_other = |mesh: &mut TestMesh, act: &dyn Fn(&mut TestMesh)| {
        std::mem::swap(&mut mesh.nodes.get_mut(&A).unwrap().store, &mut other);
        act(mesh);
        let handoff = mesh.nodes.get_mut(&A).unwrap().store.take_handoff();
        std::mem::swap(&mut mesh.nodes.get_mut(&A).unwrap().store, &mut other);
        handoff
    };
    let moved = RANGES[1];
    on_other(&mut mesh, &|mesh| mesh.adopt(A));
    mesh.pass_to(mesh.now.instant + Duration::from_secs(1));
    on_other(&mut mesh, &|mesh| {
        mesh.lease(A);
        mesh.run_in(moved, "SET k moved");
        mesh.step(A, Input::Seal { shard: ShardId::starting_at(moved), epoch: Epoch(1) });
    });
    mesh.lease(A);
    mesh.regroup(&RANGES, &[&RANGES]);
    assert!(!mesh.answers(A));

    let (worker, handoff) = on_other(&mut mesh, &|mesh| mesh.adopt(A)).unwrap();
    assert_eq!(worker, 0);
    mesh.step(A, Input::Handoff(Box::new(handoff)));
    assert_eq!(mesh.run_in(moved, "GET k"), Reply::bulk("moved"));
    assert_eq!(other.used_bytes(), 0);
    assert_eq!(mesh.nodes[&A].store.used_bytes(), mesh.nodes[&A].store.dataset());
}
