//! The number of changes in a removal, and what it leaves to the sweep.

use keyval_messages::chain::ChangeRef;

use super::*;
use crate::keyspace::is_deferred_write;

const LEN: usize = 4_000;

/// Enough for a tombstone in each of a stream's indexes, and for its group, consumer and key.
const FEW_CHANGES: usize = 8;

fn filled(command: &str, element: &str) -> Head {
    let mut head = Head::default();
    head.write(&format!("{command}{}", repeated(element, 0..LEN)));
    head
}

/// A stream with a time index, whose entries `a` and `b` have read in four turns of 1,000.
fn stream() -> Head {
    let mut head = Head::default();
    (1..=LEN).for_each(|number| _ = head.write(&format!("XADD k {number} f v")));
    head.write("XGROUP CREATE k g 0");
    for consumer in ["a", "b", "a", "b"] {
        head.write(&format!("XREADGROUP GROUP g {consumer} CLAIM 99 COUNT 1000 STREAMS k >"));
    }
    head
}

/// Checks that a command takes few changes, and has the reply and the result that it has at level
/// 9. Then checks that the sweep frees the elements without touching a key.
#[track_caller]
fn assert_small(before: &Head, line: &str) {
    let mut head = before.clone();
    let mut older = before.clone().without_deferral();
    assert_eq!(head.run(line), older.run(line), "{line}");
    let changes = head.writes.last().expect("a write");
    assert!(changes.len() <= FEW_CHANGES, "{line} takes {} changes", changes.len());
    assert!(changes.iter().map(|change| ChangeRef::from(change).data_bytes()).sum::<usize>() < 3_000, "{line}");
    assert!(!older.writes.last().expect("a write").iter().any(|change| is_deferred_write(change.into())), "{line}");
    assert_eq!(head.keyspace.digest(), older.keyspace.digest(), "{line}");

    head.sweep(usize::MAX);
    older.sweep(usize::MAX);
    assert!(head.writes.last().expect("a write").iter().all(|change| matches!(change, Change::DeleteElement(_))));
    let contents = |keyspace: &Keyspace| (keyspace.digest(), keyspace.record_count(), keyspace.data_bytes());
    assert_eq!(contents(&head.keyspace), contents(&older.keyspace), "{line}");
    assert_eq!((head.keyspace.orphan_count(), head.keyspace.orphan_bytes()), (0, 0), "{line}");
}

#[test]
fn a_run_of_a_list_is_removed_in_a_few_changes() {
    let list = filled("RPUSH k", " e#");
    for line in ["LTRIM k 0 2000", "LTRIM k 1000 -1000", "LPOP k 1500", "RPOP k 2500", "LMPOP 1 k LEFT COUNT 2000"] {
        assert_small(&list, line);
    }
    let mut equal = filled("RPUSH k", " e");
    equal.write("LSET k 1000 other");
    assert_small(&equal, "LREM k 2000 e");
    assert_small(&equal, "LREM k -2000 e");
}

#[test]
fn a_run_of_a_sorted_set_is_removed_in_a_few_changes() {
    let set = filled("ZADD k", " # a-long-member-#");
    for line in [
        "ZREMRANGEBYRANK k 1000 2999",
        "ZREMRANGEBYSCORE k -inf (2000",
        "ZPOPMIN k 1500",
        "ZPOPMAX k 1500",
        "ZMPOP 1 k MIN COUNT 2000",
    ] {
        assert_small(&set, line);
    }
    assert_small(&filled("ZADD k", " 0 m#"), "ZREMRANGEBYLEX k [m1 (m3");
}

#[test]
fn entries_groups_and_consumers_are_removed_in_a_few_changes() {
    let mut stream = stream();
    for line in [
        "XTRIM k MAXLEN 100",
        "XTRIM k MINID 2000",
        "XTRIM k MAXLEN 1500 DELREF",
        "XADD k MAXLEN ~ 100 5000 f v",
        "XGROUP DESTROY k g",
        "XGROUP DELCONSUMER k g a",
    ] {
        assert_small(&stream, line);
    }
    stream.write(&format!("XACK k g{}", repeated(" #", (1..=LEN).filter(|id| *id != 1_000))));
    assert_small(&stream, "XTRIM k MAXLEN 2000 ACKED");
}

#[test]
fn the_ids_of_producers_are_forgotten_in_a_few_changes() {
    let mut head = Head::default();
    (0..1_500).for_each(|number| _ = head.write(&format!("XADD k IDMP p{number} i * f v")));
    assert_small(&head, "XCFGSET k IDMP-MAXSIZE 5");
}

/// Covers both ways to find the elements: a scan for many IDs, and lookups for a few.
#[test]
fn removing_pending_entries_at_once_equals_acknowledging_each() {
    let mut stream = stream();
    stream.wall_ms = 7;
    stream.write("XCLAIM k g c 0 3 1500 3999 JUSTID");
    stream.write("XCLAIM k g a 0 1 1700 JUSTID");
    stream.write("XNACK k g FAIL IDS 2 2500 5");
    stream.write("XDEL k 7");
    let of_a = (1..=1_000).chain([1_700]).chain(2_001..=3_000).filter(|id| ![3, 5, 2_500].contains(id));
    for (line, ids) in [
        ("XGROUP DELCONSUMER k g c", vec![3, 1_500, 3_999]),
        ("XGROUP DELCONSUMER k g a", of_a.collect()),
        ("XTRIM k MINID 10 DELREF", (1..10).filter(|id| *id != 7).collect()),
        ("XTRIM k MINID 2600 DELREF", (1..2_600).filter(|id| *id != 7).collect()),
    ] {
        let mut at_once = stream.clone();
        let mut each = stream.clone();
        at_once.write(line);
        each.write(&format!("XACK k g{}", repeated(" #", ids)));
        each.write(line);
        assert_eq!(at_once.keyspace.digest(), each.keyspace.digest(), "{line}");
    }
}

#[test]
fn a_large_part_of_a_document_is_removed_in_a_few_changes() {
    let object = format!(r#"{{{}"last":0}}"#, repeated("\"m#\":[#],", 0..LEN));
    let mut head = Head::default();
    head.write(&format!(r#"JSON.SET k $ {{"o":{object},"p":{object}}}"#));
    for line in [
        "JSON.CLEAR k $.o",
        "JSON.CLEAR k",
        "JSON.DEL k $.o",
        "JSON.DEL k $.o.*",
        "JSON.SET k $.o 1",
        r#"JSON.MERGE k $ {"p":null}"#,
    ] {
        assert_small(&head, line);
    }
}

#[test]
fn trimming_an_array_writes_only_the_pages_at_its_cuts() {
    let mut array = Head::default();
    array.write(&format!("JSON.SET k $ [{}0]", repeated(&format!("\"#{}\",", "x".repeat(500)), 0..LEN)));
    for line in ["JSON.ARRTRIM k $ 1000 2999", "JSON.DEL k $[1000:3001]"] {
        let mut head = array.clone();
        let changes = head.write(line);
        assert!(changes < 100, "{line} takes {changes} changes");
        assert_eq!(head.run("JSON.ARRLEN k"), Reply::Integer(2_000));
        assert!(head.keyspace.orphan_count() > 1_900);
    }
}

#[test]
fn removed_elements_stop_counting_toward_the_memory_limit_at_once() {
    let mut head = filled("RPUSH k", " element-#");
    let before = head.keyspace.bytes();
    head.write("LTRIM k 0 999");
    assert!(head.keyspace.bytes() < before / 3 && head.keyspace.orphan_bytes() > before * 2 / 3);
    assert!(head.keyspace.usage(b"k").expect("the key").bytes < before / 3);
}

#[test]
fn a_write_among_removed_elements_takes_a_few_changes() {
    let mut list = filled("RPUSH k", " e#");
    list.write("LTRIM k 1500 -1500");
    assert!(list.write("RPUSH k new") <= FEW_CHANGES && list.write("LPUSH k new") <= FEW_CHANGES);

    let mut set = filled("ZADD k", " # m#");
    set.write("ZREMRANGEBYRANK k 0 2999");
    assert!(set.write("ZADD k 1500.5 m7") <= FEW_CHANGES);
    assert_eq!(set.run("ZRANGE k 0 1"), Reply::Array(vec![Reply::bulk("m7"), Reply::bulk("m3000")]));
}

#[test]
fn a_step_of_a_scan_visits_no_more_members_than_its_count() {
    let mut set = filled("ZADD k", " # m#");
    set.write("ZREMRANGEBYRANK k 10 -1");
    let set = set.keyspace.collection(set.keyspace.peek(b"k").expect("the key")).expect("a collection");
    let next_step = |(cursor, _): &(u64, _)| (*cursor != 0).then(|| set.scan(*cursor, 100));
    let found: Vec<usize> = std::iter::successors(Some(set.scan(0, 100)), next_step).map(|step| step.1.len()).collect();
    assert_eq!((found.len(), found.iter().sum()), (LEN / 100, 10));
}

#[test]
fn a_range_by_member_ignores_removed_members_with_other_scores() {
    let mut set = filled("ZADD k", " -1 z# 1 a#");
    set.write(&format!("ZADD k{}", repeated(" 0 m#", 0..10)));
    set.write("ZREMRANGEBYSCORE k -1 -1");
    set.write("ZREMRANGEBYSCORE k 1 1");
    assert_eq!(set.run("ZLEXCOUNT k [m2 (m7"), Reply::Integer(5));
}
