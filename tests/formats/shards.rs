//! What feature level 10 sends and stores for shards.

use keyval_control::dictionary::Dictionary;
use keyval_control::spread::Spread;
use keyval_messages::chain::{ChainFrame, ChainMessage};
use keyval_messages::node::{ControlMessage, NodeMessage, Proposal, Regroup, ShardMessage};
use keyval_messages::request::{RangeRequest, RelayMessage};
use keyval_messages::writes::{Ending, Target, WriteRef, Writes, put_write};
use keyval_types::{FeatureLevel, RangeId};

use crate::golden::{Golden, case, wrap};
use crate::requests::{frame, read};
use crate::samples::*;

/// A write to two ranges, and a seal.
fn forward() -> ChainFrame {
    let entries = [(300, Ending::Continued), (301, Ending::Complete), (300, Ending::Seal)];
    let (mut text, mut targets) = (Vec::new(), Vec::new());
    for (range, ending) in entries {
        let changes = if ending == Ending::Seal { Vec::new() } else { all_changes()[1..2].to_vec() };
        put_write(&mut text, 0, WriteRef::Apart(&keyval_messages::chain::Write { changes, recipe: None }));
        targets.extend(Target { range: RangeId(range), ending }.to_bytes());
    }
    let writes = Writes::new(text.into(), Vec::new()).with_targets(targets.into());
    crate::peer::chain(ChainMessage::Forward { previous: STAMP, writes })
}

#[test]
fn shards_keep_their_bytes() {
    let control =
        variants!(ShardMessage: Seal { shard: RANGE, epoch: EPOCH }, Sealed { shard: RANGE, seal: STAMP }, Workers(4));
    let request =
        RangeRequest { spans_shard: true, ..RangeRequest::command(RANGE, vec!["DEL".into(), KEY, DATA].into(), true) };
    let messages = [
        wrap(control, |message| NodeMessage::Control(ControlMessage::Shards(message))),
        case("Forward/targets", NodeMessage::Chain(forward())),
        case("Carry/spans-shard", NodeMessage::Relay(RelayMessage::Carry { id: 1, requests: vec![request] })),
    ];
    let regroup = Regroup { parents: vec![(RANGE, STAMP)], children: vec![vec![RANGE], vec![RangeId(301)]] };
    let packed =
        Dictionary::bootstrap_at(FeatureLevel::SHARDS, MESH, settings(), candidate(A)).founded_with(Spread::Auto);
    Golden::open("shards.txt")
        .check(messages.concat(), |message| frame(message, FeatureLevel::SHARDS), read)
        .cbor(case("Proposal::Regroup", Proposal::Regroup(regroup)))
        .cbor(case("Proposal::Workers", Proposal::Workers(vec![(A, 4)])))
        .cbor(variants!(Spread: Always, Never, Auto))
        .cbor(case("Dictionary/packed", packed))
        .finish();
}
