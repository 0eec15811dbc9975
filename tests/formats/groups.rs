//! The changes of the key groups and memory rules in the Raft log, their table in a snapshot, and the reply that lists moving keys.

use keyval_dictionary::groups::{Affinity, Footprint, Footprints, GroupChange};
use keyval_dictionary::memory_rules::{MemoryRule, RuleEdit, Scope, Target, Update};
use keyval_engine::commands::groups::{GroupOrigin, GroupTable, Listing, Pattern, RuleState};
use keyval_messages::ownership::{Command, Replica, ReplicaState};
use keyval_types::{Database, Eviction, FeatureLevel, NodeId, RangeId};
use keyval_wire::codec;

use super::golden::{Golden, case, wrap};
use super::raft::{apply, dictionary};
use super::samples::*;

fn patterns() -> Vec<Pattern> {
    vec![Pattern::Prefix("q:".into()), Pattern::Key("jobs".into())]
}

/// The change as release 0.3.0 stored it.
fn command(change: &GroupChange) -> Command {
    Command::Configure { key: "groups.change".into(), value: hex::encode(codec::encode(change)) }
}

fn add(name: &str, patterns: Vec<Pattern>) -> GroupChange {
    GroupChange::Add { name: name.into(), patterns, origin: GroupOrigin::Learned, reason: "busy".into() }
}

#[test]
fn key_groups_keep_their_bytes() {
    let changes = variants!(GroupChange:
        Add { name: "jobs".into(), patterns: patterns(), origin: GroupOrigin::Operator, reason: "busy".into() },
        Remove { name: "jobs".into(), origin: GroupOrigin::Learned, reason: "idle".into() },
        Keep("jobs".into()),
        Forbid(patterns()),
        Allow(patterns()),
        Pin(true),
        Settle { name: "jobs".into(), version: 7 },
        Weigh(Footprints { sharded: Footprint::LARGE, ranges: [(RangeId(32), Footprint::LARGE)].into(), memory_limits: [(NodeId(1), 1 << 30)].into() }),
        Memory(RuleEdit { target: Target::Group("jobs".into()), policy: Update::Set(Eviction::Idlest), limit: Update::Clear }),
        Follow(RangeId(32), Affinity { node: NodeId(1), percent: 90, commands: 5_000, changes: 2 }),
        Unfollow(RangeId(32), "idle".into()),
        Spread("busy".into()),
        SpreadUrgently("full".into()),
        LimitShards(std::num::NonZeroU16::MIN),
        EndUrgency,
    );
    let mut grouped = dictionary();
    apply(&mut grouped, &Command::RaiseFeatureLevel(FeatureLevel::KEY_GROUPS));
    for change in [
        add("jobs", patterns()),
        GroupChange::Settle { name: "jobs".into(), version: 1 },
        add("mail", vec![Pattern::Prefix("mail:".into())]),
        GroupChange::Forbid(vec![Pattern::Prefix("cache:".into())]),
        GroupChange::Pin(true),
    ] {
        apply(&mut grouped, &command(&change));
    }
    assert_eq!(grouped.groups().named("mail").map(|group| group.range), Some(RangeId(33)));
    let table: GroupTable = grouped.groups().as_ref().clone();
    let database = Database::new(3).expect("a database");
    let rule = MemoryRule { policy: Some(Eviction::Rarest), limit: Some(1 << 20) };
    let ruled = grouped.clone().with_memory_rules([(Scope::Database(database), rule)].into_iter().collect());
    let mut followed = grouped.clone();
    let holder = Replica { node: B, incarnation: LIFE, state: ReplicaState::Serving };
    apply(&mut followed, &Command::CreateRanges { first: RangeId(16), chains: vec![vec![holder]; 17] });
    let affinity = Affinity { node: B, percent: 90, commands: 5_000, changes: 2 };
    apply(&mut followed, &command(&GroupChange::Follow(RangeId(32), affinity)));
    let golden = Golden::open("groups.txt")
        .cbor(wrap(changes, |change| command(&change)))
        .cbor(variants!(Pattern: Prefix(KEY), Key(KEY), All))
        .cbor(variants!(RuleState: Joining, Settled, Leaving))
        .cbor(variants!(GroupOrigin: Operator, Learned, Kept, Absorbed))
        .cbor(case("GroupTable", table))
        .cbor(case("Dictionary/groups", grouped))
        .cbor(case("Dictionary/memory-rules", ruled))
        .cbor(case("Dictionary/followed", followed))
        .cbor(variants!(Scope: Database(database), Group(RANGE)))
        .cbor(variants!(Target: Scope(Scope::Group(RANGE)), Group("jobs".into())))
        .cbor(case("Update", vec![Update::Keep, Update::Clear, Update::Set(7_u64)]))
        .cbor(case("Listing/reply", Listing { cursor: 512, keys: vec![KEY] }.into_reply()));
    golden.finish();
}
