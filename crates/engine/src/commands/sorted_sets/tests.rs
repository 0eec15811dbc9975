//! What the differential test cannot show of sorted sets and geo indexes: limits, documented differences, and the size of changes.

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::Now;

use crate::commands::{Executed, execute};
use crate::keyspace::Keyspace;

fn commit(keyspace: &mut Keyspace, line: &str) -> Executed {
    let arguments: Vec<_> = line.split(' ').map(|argument| Bytes::from(argument.to_owned())).collect();
    let executed = execute(keyspace, Now::default(), &arguments);
    executed.changes.iter().for_each(|change| keyspace.apply(change));
    executed
}

/// Runs a command and returns the scalars of its reply, separated by spaces.
fn run(keyspace: &mut Keyspace, line: &str) -> String {
    text(&commit(keyspace, line).reply)
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Integer(number) => number.to_string(),
        Reply::Double(number) => number.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into(),
        Reply::Error(error) => error.to_string(),
        Reply::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(" "),
        other => format!("{other:?}"),
    }
}

/// A keyspace with the sorted set `z`, in which member `m7` has score 7.
fn with_members(count: usize) -> Keyspace {
    let mut keyspace = Keyspace::new();
    let members: String = (0..count).map(|index| format!(" {index} m{index}")).collect();
    assert_eq!(run(&mut keyspace, &format!("ZADD z{members}")), count.to_string());
    keyspace
}

#[test]
fn a_small_write_to_a_large_set_changes_only_its_members_and_the_header() {
    let mut keyspace = with_members(5_000);
    for (line, members) in [
        ("ZADD z 0.5 new", 1),
        ("ZINCRBY z 4000 m10", 1),
        ("ZREM z m11 missing", 1),
        ("ZPOPMIN z", 1),
        ("ZMPOP 1 z MAX COUNT 2", 2),
        ("ZREMRANGEBYSCORE z 100 102", 3),
        ("GEOADD z 1 2 place", 1),
    ] {
        assert_eq!(commit(&mut keyspace, line).changes.len(), members + 1, "{line}");
    }
}

#[test]
fn a_write_that_changes_nothing_replicates_nothing() {
    for mut keyspace in [5, 500].map(with_members) {
        for line in [
            "ZADD z 1 m1",
            "ZADD z -0 m0",
            "ZADD z GT 0 m1",
            "ZADD missing XX 1 m1",
            "ZINCRBY z 0 m1",
            "ZREM z missing",
            "ZPOPMAX z 0",
            "ZREMRANGEBYRANK z 3 2",
        ] {
            assert_eq!(commit(&mut keyspace, line).changes, [], "{line}");
        }
    }
}

#[test]
fn ranks_and_intervals_are_exact_in_a_large_set() {
    let mut keyspace = with_members(20_000);
    for rank in (0..19_990).step_by(331) {
        assert_eq!(run(&mut keyspace, &format!("ZRANK z m{rank}")), rank.to_string());
        assert_eq!(run(&mut keyspace, &format!("ZCOUNT z ({rank} +inf")), (19_999 - rank).to_string());
        let line = format!("ZRANGE z {} -inf BYSCORE REV LIMIT 3 2", rank + 4);
        assert_eq!(run(&mut keyspace, &line), format!("m{} m{rank}", rank + 1));
    }
}

#[test]
fn negative_zero_is_stored_as_zero() {
    for mut keyspace in [1, 500].map(with_members) {
        assert_eq!(run(&mut keyspace, "ZADD z -0 n 0 a"), "2");
        assert_eq!(run(&mut keyspace, "ZSCORE z n"), "0");
        assert_eq!(run(&mut keyspace, "ZRANGE z -0 -0 BYSCORE"), "a m0 n");
    }
}

#[test]
fn an_interval_of_members_with_unequal_scores_removes_as_many_as_it_counts() {
    for size in [20, 500] {
        for interval in ["[m1 [m3", "(m3 [m10", "[m100 +", "- (m2"] {
            let mut keyspace = with_members(size);
            let count = run(&mut keyspace, &format!("ZLEXCOUNT z {interval}"));
            assert_eq!(run(&mut keyspace, &format!("ZREMRANGEBYLEX z {interval}")), count);
            assert_eq!(run(&mut keyspace, "ZCARD z"), (size - count.parse::<usize>().unwrap()).to_string());
        }
    }
}

#[test]
fn requests_without_a_bound_are_refused() {
    let mut keyspace = with_members(20_000);
    let mut refusal = |line: String| run(&mut keyspace, &line);
    assert!(refusal("ZRANDMEMBER z -9999999999 WITHSCORES".into()).starts_with("ERR value is out of range"));
    assert!(refusal(format!("ZUNIONSTORE d 502{}", " z".repeat(502))).starts_with("ERR repeated input keys"));
    // Small scores lie in the south-western corner of the map.
    let vertices = " -180 -85.05112878 -179 -85 -179 -84".repeat(20_000);
    assert_eq!(
        refusal(format!("GEOSEARCH z BYPOLYGON 60000{vertices}")),
        "ERR the polygon has too many vertices for 20000 nearby members; use at most 50000"
    );
}

#[test]
fn a_search_finds_members_at_the_edges_of_the_map() {
    let mut keyspace = Keyspace::new();
    run(&mut keyspace, "GEOADD g 180 10 east -179.999 10 west 5 85.05112878 north -175 85 beyond");
    assert_eq!(run(&mut keyspace, "GEOSEARCH g FROMLONLAT 179.999 10 BYRADIUS 1 km ASC"), "east west");
    assert_eq!(run(&mut keyspace, "GEOSEARCH g FROMMEMBER west BYBOX 1 1 km ASC"), "west east");
    assert_eq!(run(&mut keyspace, "GEOSEARCH g FROMLONLAT 5 85 BYRADIUS 1200 km ASC"), "north beyond");
}

#[test]
fn a_search_orders_by_score_by_default_and_by_name_at_equal_distances() {
    let mut keyspace = Keyspace::new();
    run(&mut keyspace, "GEOADD g 1 1 c 1 1 b 2 2 a -3 -3 d");
    let search = "GEORADIUS g 0 0 900 km";
    assert_eq!(run(&mut keyspace, search), "d b c a");
    assert_eq!(run(&mut keyspace, &format!("{search} DESC COUNT 3")), "d a b");
    assert_eq!(run(&mut keyspace, &format!("{search} COUNT 2 ANY ASC")), "b d");
}
