//! Plans in a database with key groups.

use keyval_engine::commands::groups::{Group, GroupOrigin, GroupTable, Pattern, Rule, RuleState, group_range};
use keyval_types::{Address, Database, RangeId};

use super::*;
use crate::key_walk::Step;

const NODE: Reach<'_> = Reach::of(&[]);

fn queue() -> RangeId {
    group_range(RANGES, 0)
}

fn spanning() -> RangeId {
    Address::Coordinator(Database::ZERO).id()
}

fn table(state: RuleState) -> GroupTable {
    let rules = vec![Rule { pattern: Pattern::Prefix("q:".into()), state, since: 0 }];
    let group = Group { name: "q".into(), range: queue(), rules, origin: GroupOrigin::Operator, reason: String::new() };
    GroupTable::default().with_groups(vec![group])
}

fn plan_with(state: RuleState, text: &str, reach: Reach<'_>) -> Result<Plan, Reply> {
    let (table, words) = (table(state), words(text));
    let planner = Planner { layout: Layout::assumed(RANGES, false, Database::ZERO), table: Some(&table) };
    planner.plan_command(resolve(&words)?, words.into(), reach)
}

fn requests(state: RuleState, text: &str, reach: Reach<'_>) -> Vec<RangeRequest> {
    match plan_with(state, text, reach) {
        Ok(Plan::One(request)) => vec![request],
        Ok(Plan::Many(requests, _)) => requests,
        Ok(Plan::Walk(mut walk)) => match walk.begin(0) {
            Step::Send(requests) => requests,
            Step::Reply(_) => Vec::new(),
        },
        other => panic!("{text}: {other:?}"),
    }
}

fn targets(state: RuleState, text: &str, reach: Reach<'_>) -> Vec<RangeId> {
    requests(state, text, reach).iter().map(|request| request.to.id()).collect()
}

fn merged(text: &str, replies: Vec<Reply>) -> Reply {
    let Ok(Plan::Many(_, merge)) = plan_with(RuleState::Settled, text, Reach::Mesh) else { panic!("{text} is split") };
    merge.finish(replies)
}

#[test]
fn the_keys_of_one_group_make_one_request() {
    for text in ["GET q:a", "RENAME q:a q:b", "MSET q:a 1 q:b 2", "BLPOP q:a q:b 0"] {
        assert_eq!(targets(RuleState::Joining, text, Reach::Mesh), [queue()], "{text}");
    }
    assert_eq!(targets(RuleState::Leaving, "GET q:a", Reach::Mesh), [range_of("q:a")]);
    assert_eq!(targets(RuleState::Settled, "RENAME q:a b", Reach::Mesh), [spanning()]);
    assert_eq!(targets(RuleState::Settled, "MGET q:a b q:c", Reach::Mesh), [range_of("b"), queue()]);
}

#[test]
fn the_cluster_port_keeps_its_slot_rules() {
    assert_eq!(targets(RuleState::Settled, "GET q:a", NODE), [queue()]);
    for name in ["RENAME", "MGET"] {
        assert_eq!(plan_with(RuleState::Settled, &format!("{name} q:a q:b"), NODE), Err(errors::cross_slot()));
        assert_eq!(targets(RuleState::Settled, &format!("{name} q:a {{q:a}}b"), NODE), [spanning()]);
    }
}

#[test]
fn commands_on_all_keys_cover_the_groups_and_carry_the_version() {
    let headed = [RangeId(3), RangeId(RANGES as u16), queue()];
    assert_eq!(targets(RuleState::Settled, "SCAN 0", Reach::of(&headed)), [RangeId(3), queue()]);
    assert_eq!(targets(RuleState::Settled, "DBSIZE", Reach::Mesh).len(), RANGES + 1);
    let flush = requests(RuleState::Settled, "FLUSHALL", Reach::Mesh);
    let unversioned = flush.iter().filter(|request| request.groups == 0).count();
    assert_eq!((flush.len(), unversioned), (RANGES + Database::COUNT + 1, Database::COUNT - 1));
}

#[test]
fn a_command_on_all_keys_is_a_transaction_once_its_probes_are_answered() {
    for text in ["DBSIZE", "FLUSHDB", "FLUSHALL", "KEYS *"] {
        let Ok(Plan::Walk(mut walk)) = plan_with(RuleState::Leaving, text, Reach::Mesh) else { panic!("a walk") };
        let Step::Send(probes) = walk.begin(0) else { panic!("{text} has no probes") };
        assert!(probes.iter().all(|probe| !probe.write && !probe.is_spanning()), "{text}");
        let failed = walk.clone().advance(vec![errors::try_again(); probes.len()]);
        assert_eq!(failed, Step::Reply(errors::try_again()));
        let Step::Send(requests) = walk.advance(vec![Reply::Integer(1); probes.len()]) else { panic!("{text}") };
        assert_eq!(requests.iter().map(|request| request.to.id()).collect::<Vec<_>>(), [spanning()], "{text}");
        assert_eq!(walk.advance(vec![Reply::ok()]), Step::Reply(Reply::ok()));
    }
    assert_eq!(plan_with(RuleState::Leaving, "FLUSHDB SOON", Reach::Mesh), Err(errors::syntax()));
    assert_eq!(targets(RuleState::Leaving, "DBSIZE", Reach::of(&[RangeId(3)])), [spanning()]);
}

#[test]
fn a_scan_step_never_asks_the_source_and_the_destination_of_a_key_together() {
    assert_eq!(targets(RuleState::Leaving, "SCAN 0", Reach::Mesh), [queue()]);
    assert_eq!(targets(RuleState::Joining, "SCAN 0", Reach::of(&[RangeId(3), queue()])), [RangeId(3)]);
}

/// Runs a command on the cluster port of a node that heads only the slots' range of `q:a`. Each scan finds `q:a` and a key of another
/// node. Returns the requests as their ranges and names, with the keys of deletions, and then the reply.
fn on_own_slots(state: RuleState, text: &str) -> (Vec<(RangeId, String)>, Reply) {
    let own = range_of("q:a");
    let foreign = (0..).map(|number: u32| format!("q:{number}")).find(|key| range_of(key) != own).expect("a key");
    let page = Reply::Array(vec![Reply::text("0"), Reply::Array(vec![Reply::text("q:a"), Reply::text(foreign)])]);
    let (mut sent, mut walk) = match plan_with(state, text, Reach::of(&[own])) {
        Ok(Plan::Walk(walk)) => (Vec::new(), walk),
        Ok(Plan::Many(requests, merge)) => return (Vec::new(), merge.finish(vec![page; requests.len()])),
        other => panic!("{text}: {other:?}"),
    };
    let mut step = walk.begin(0);
    loop {
        let requests = match step {
            Step::Send(requests) => requests,
            Step::Reply(reply) => return (sent, reply),
        };
        let mut replies = Vec::new();
        for request in requests {
            let command = &request.words;
            let is_scan = command[0] == "SCAN";
            let shown = if is_scan { &command[..1] } else { command };
            sent.push((
                request.range(),
                shown.iter().map(|it| String::from_utf8_lossy(it)).collect::<Vec<_>>().join(" "),
            ));
            replies.push(if is_scan { page.clone() } else { Reply::Integer(5) });
        }
        step = walk.advance(replies);
    }
}

#[test]
fn a_flush_on_the_cluster_port_deletes_the_keys_of_its_own_slots_at_their_sources_first() {
    let in_group = [(queue(), "SCAN".to_owned()), (queue(), "UNLINK q:a".to_owned())];
    for name in ["FLUSHDB", "FLUSHALL"] {
        let flush = [(range_of("q:a"), name.to_owned())];
        assert_eq!(on_own_slots(RuleState::Joining, name), ([&flush[..], &in_group[..]].concat(), Reply::ok()));
        assert_eq!(on_own_slots(RuleState::Leaving, name).0, [&in_group[..], &flush[..], &in_group[..]].concat());
    }
}

#[test]
fn reads_on_the_cluster_port_find_the_grouped_keys_of_their_own_slots() {
    let keys = |count| Reply::Array(vec![Reply::text("q:a"); count]);
    assert_eq!(on_own_slots(RuleState::Leaving, "KEYS *").1, keys(1));
    assert_eq!(on_own_slots(RuleState::Settled, "DBSIZE").1, Reply::Integer(6));
    assert_eq!(on_own_slots(RuleState::Settled, "SCAN 0").1, Reply::Array(vec![Reply::text("0"), keys(2)]));
}

#[test]
fn commands_on_a_slot_add_its_keys_in_groups() {
    let keys = |keys: &[&str]| Reply::Array(keys.iter().map(|key| Reply::text(*key)).collect());
    assert_eq!(merged("CLUSTER COUNTKEYSINSLOT 7", vec![Reply::Integer(1), Reply::Integer(2)]), Reply::Integer(3));
    assert_eq!(merged("CLUSTER GETKEYSINSLOT 7 2", vec![keys(&["a"]), keys(&["b", "c"])]), keys(&["a", "b"]));
    let counts = |numbers: &[i64]| Reply::Array(numbers.iter().copied().map(Reply::Integer).collect());
    let entry = Reply::Array(vec![Reply::Integer(7), Reply::Map(vec![(Reply::text("key-count"), Reply::Integer(3))])]);
    let stats = merged("CLUSTER SLOT-STATS SLOTSRANGE 7 7", vec![counts(&[7, 1]), counts(&[7, 2, 9000, 5])]);
    assert_eq!(stats, Reply::Array(vec![entry]));
}

#[test]
fn a_script_without_keys_goes_to_the_group_that_an_argument_names() {
    assert_eq!(targets(RuleState::Settled, "EVAL return 0 7 q:a", Reach::Mesh), [queue()]);
    assert_eq!(targets(RuleState::Settled, "EVAL q:a 0 7", Reach::Mesh), [RangeId(0)]);
    assert_eq!(targets(RuleState::Settled, "EVAL return 1 b q:a", Reach::Mesh), [range_of("b")]);
}
