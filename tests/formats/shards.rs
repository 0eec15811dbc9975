//! What nodes send and store for shards.

use keyval_dictionary::spread::Spread;
use keyval_dictionary::{Dictionary, decode_snapshot};
use keyval_messages::chain::{ChainFrame, ChainMessage, Change, Write};
use keyval_messages::node::{ControlMessage, NodeMessage, Proposal, Regroup, ShardMessage};
use keyval_messages::request::{RangeRequest, RelayMessage};
use keyval_messages::rewind::{ChangedRecords, Divergence, Patch, RangePart, RewindFrame, RewindMessage};
use keyval_messages::watches::{WatchHandover, WatchedKey, WatchedKeys};
use keyval_messages::writes::{Ending, Target};
use keyval_types::{FeatureLevel, RangeId, ShardId};

use super::golden::{Golden, case, wrap};
use super::peer::{chain, pack};
use super::requests::{frame, read};
use super::samples::*;

/// A write to two ranges, and a seal.
fn forward() -> ChainFrame {
    let entries = [(300, Ending::Continued), (301, Ending::Complete), (300, Ending::Seal)];
    let write = Write { changes: all_changes()[1..2].to_vec(), recipe: None };
    let targets = entries.map(|(range, ending)| Target { range: RangeId(range), ending }.to_bytes()).concat();
    let writes =
        pack(&[write.clone(), write, Write { changes: Vec::new(), recipe: None }]).with_targets(targets.into());
    chain(ChainMessage::Forward { previous: STAMP, writes })
}

#[test]
fn rewinds_keep_their_bytes() {
    let listed = ChangedRecords::Listed { keys: vec![KEY], elements: vec![DATA] };
    let changed = vec![(RANGE, listed), (RangeId(301), ChangedRecords::All)];
    let divergence = Divergence { applied: STAMP, common: STAMP, ranges: changed };
    let ranges = vec![(RANGE, vec![Change::Delete(KEY)])];
    let patch = Patch { streaming: 2, applied: STAMP, common: STAMP, until: STAMP, stamps: vec![STAMP], ranges };
    let records = vec![Change::Delete(KEY)];
    let part = RangePart { range: RANGE, after: None, stamp: Some(STAMP), records, next: Some((KEY, false)) };
    let messages = variants!(RewindMessage: History(vec![STAMP]), Divergence(Some(Box::new(divergence))), Patch(Box::new(patch)), Declined(2), ReadRange { range: RANGE, after: Some((KEY, true)) }, RangePart(Box::new(part)));
    let frames = wrap(messages, |message| {
        NodeMessage::Rewind(RewindFrame { shard: ShardId::starting_at(RANGE), epoch: EPOCH, message })
    });
    Golden::open("rewinds.txt").check(frames, frame, read).finish();
}

#[test]
fn shards_keep_their_bytes() {
    let control = variants!(ShardMessage: Seal { shard: ShardId::starting_at(RANGE), epoch: EPOCH }, Sealed { shard: ShardId::starting_at(RANGE), seal: STAMP }, Workers(4));
    let request =
        RangeRequest { spans_shard: true, ..RangeRequest::command(RANGE, vec!["DEL".into(), KEY, DATA].into(), true) };
    let count = RangeRequest::command(RANGE, vec!["DBSIZE".into()].into(), false);
    let run_digest = keyval_messages::request::run_digest([RANGE, RangeId(700)].into_iter());
    let run = RangeRequest { following: 1, run_digest, ..count };
    let key = WatchedKey { range: RANGE, hash: 7, since: (EPOCH, 12), watchers: 2, exists: true };
    let watched = WatchedKeys { groups_version: 3, keys: vec![key] };
    let messages = [
        wrap(control, |message| NodeMessage::Control(ControlMessage::Shards(message))),
        case("Forward/targets", NodeMessage::Chain(forward())),
        case("Carry/spans-shard", NodeMessage::Relay(RelayMessage::Carry { id: 1, requests: vec![request] })),
        case("Carry/run", NodeMessage::Relay(RelayMessage::Carry { id: 1, requests: vec![run] })),
        case(
            "Watches",
            NodeMessage::Watches(WatchHandover { shard: ShardId::starting_at(RANGE), epoch: EPOCH, watched }),
        ),
    ];
    let regroup = Regroup {
        parents: vec![(ShardId::starting_at(RANGE), STAMP)],
        children: vec![vec![RANGE], vec![RangeId(301)]],
    };
    let packed =
        Dictionary::bootstrap_at(FeatureLevel::SHARDS, MESH, settings(), candidate(A)).founded_with(Spread::Auto);
    Golden::open("shards.txt")
        .check(messages.concat(), frame, read)
        .cbor(case("Proposal::Regroup", Proposal::Regroup(regroup)))
        .cbor(case("Proposal::Workers", Proposal::Workers(vec![(A, 4)])))
        .cbor(variants!(Spread: Always, Never, Auto))
        .cbor(case("Dictionary/packed", packed))
        .finish();
}

/// The fixture is a Raft snapshot of a mesh of 64 ranges that was packed after one of its three shards had been lost.
#[test]
fn a_merged_shard_keeps_the_generation_of_each_range() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/snapshot-14-generations.cbor");
    let (dictionary, _) = decode_snapshot(&std::fs::read(path).unwrap()).unwrap();
    assert_eq!(dictionary.shard_chains().count(), 1);
    let generations =
        dictionary.ranges().map(|(range, chain)| dictionary.shard_with(range).generation_of(range, chain));
    let (kept, restarted): (Vec<_>, Vec<_>) = generations.partition(|generation| generation.0 == 1);
    assert_eq!((kept.len(), restarted.len()), (43, 21));
}
