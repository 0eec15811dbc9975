//! What the differential test cannot compare with Redis 8: time, costs, feature levels and dumps.

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::Now;

use super::tests::Server;
use crate::commands::blocking::Condition;
use crate::commands::execute_with;
use crate::rdb::{self, Format};
use crate::values::stream::automatic_iid;

impl Server {
    fn dump(&mut self) -> Bytes {
        let Reply::Bulk(payload) = self.execute("DUMP s").reply else { panic!("no stream") };
        payload
    }

    fn restore(&mut self, payload: Bytes) {
        let arguments: [Bytes; 4] = ["RESTORE".into(), "s".into(), "0".into(), payload];
        let executed = execute_with(self.options, &mut self.keyspace, Now::default(), &arguments);
        assert_eq!(executed.reply, Reply::ok());
        executed.changes.iter().for_each(|change| self.keyspace.apply(change));
    }

    /// The number of elements that the stream is stored in.
    fn elements(&self) -> usize {
        self.keyspace.peek(b"s").and_then(|entry| self.keyspace.collection(entry)).map_or(0, |stored| stored.len())
    }
}

/// A stream with the released entries 2-0 and 1-0, and an IID.
fn with_newer_state() -> Server {
    let mut server = Server::with_entries(2);
    server.expect(&[
        (1000, "XGROUP CREATE s g 0", "OK"),
        (1000, "XNACK s g FAIL IDS 2 2 1 RETRYCOUNT 7 FORCE", "2"),
        (1000, "XCFGSET s IDMP-MAXSIZE 5", "OK"),
        (1000, "XADD s IDMP p i * f v", "1000-0"),
    ]);
    server
}

#[test]
fn a_read_claims_released_entries_then_the_longest_idle_then_new_ones() {
    Server::with_entries(6).expect(&[
        (1000, "XGROUP CREATE s g 0", "OK"),
        (1000, "XREADGROUP GROUP g a COUNT 4 STREAMS s >", "s 1-0 f v 2-0 f v 3-0 f v 4-0 f v"),
        (1100, "XCLAIM s g a 0 1 JUSTID", "1-0"),
        (1100, "XNACK s g SILENT IDS 2 4 3", "2"),
        (
            1200,
            "XREADGROUP GROUP g b CLAIM 150 COUNT 4 STREAMS s >",
            "s 4-0 f v 1200 0 3-0 f v 1200 0 2-0 f v 200 1 5-0 f v 0 0",
        ),
        (1250, "XDEL s 2 6", "2"),
        (1250, "XREADGROUP GROUP g b CLAIM 151 STREAMS s >", ""),
        (1250, "XREADGROUP GROUP g c CLAIM 150 STREAMS s >", "s 1-0 f v 150 1"),
        (1300, "XGROUP DELCONSUMER s g c", "1"),
        (1300, "XREADGROUP GROUP g c CLAIM 0 COUNT 1 STREAMS s >", "s 3-0 f v 100 1"),
        (1300, "XPENDING s g - + 9", "2-0 b 100 2 3-0 c 0 2 4-0 b 100 1 5-0 b 100 1"),
    ]);
}

#[test]
fn a_destroyed_group_leaves_no_element_behind() {
    let mut server = Server::with_entries(3);
    for line in ["XGROUP CREATE s g 0", "XREADGROUP GROUP g a CLAIM 0 STREAMS s >", "XNACK s g FAIL IDS 1 2"] {
        server.run(line);
    }
    server.run("XGROUP DESTROY s g");
    assert_eq!(server.elements(), 3);
}

#[test]
fn a_deleted_entry_stays_pending_but_leaves_the_time_index() {
    let mut server = Server::with_entries(4);
    for line in ["XGROUP CREATE s g 0", "XREADGROUP GROUP g a STREAMS s >", "XDEL s 1"] {
        server.run(line);
    }
    // The group, the consumer, and two for each pending entry.
    let others = 2 + 2 * 4;
    for (line, entries) in [("XREADGROUP GROUP g a CLAIM 9 STREAMS s >", 3), ("XDEL s 4", 2), ("XTRIM s MAXLEN 1", 1)] {
        server.run(line);
        assert_eq!(server.elements(), others + 2 * entries, "{line}");
    }
    assert_eq!(server.run("XREADGROUP GROUP g a CLAIM 0 STREAMS s >"), "s 3-0 f v 0 1");
}

#[test]
fn small_writes_to_an_indexed_stream_change_few_elements() {
    let mut server = Server::with_entries(2000);
    server.run("XGROUP CREATE s g 0");
    server.run("XREADGROUP GROUP g a CLAIM 0 STREAMS s >");
    server.wall_ms = 5000;
    for line in [
        "XREADGROUP GROUP g b CLAIM 10 COUNT 1 STREAMS s >",
        "XNACK s g FAIL IDS 1 700",
        "XACKDEL s g ACKED IDS 1 800",
        "XDELEX s DELREF IDS 1 900",
        "XADD s IDMP p i DELREF MAXLEN 1998 * f v",
    ] {
        let changes = server.execute(line).changes;
        assert!((1..=8).contains(&changes.len()), "{line}: {changes:?}");
    }
}

/// A stream whose entries are all pending in each of the groups, since the time 0.
fn with_backlog(length: u64, groups: &[&str]) -> Server {
    let mut server = Server::with_entries(length);
    for group in groups {
        server.run(&format!("XGROUP CREATE s {group} 0"));
        server.execute(&format!("XREADGROUP GROUP {group} a STREAMS s >"));
    }
    server.wall_ms = 5000;
    server
}

#[test]
fn a_large_backlog_is_indexed_in_batches_and_claimed_in_order() {
    let mut server = with_backlog(6000, &["g", "h"]);
    let (line, unindexed) = ("XREADGROUP GROUP g b CLAIM 9000 COUNT 1 STREAMS s >", server.elements());
    let mut claim = || server.execute(line).changes.len();
    assert!((8192..8200).contains(&claim()));
    assert!((256..264).contains(&claim()));

    // Entries on both sides of the end of the index change before it is complete.
    server.expect(&[
        (5000, "XACK s g 1 5001", "2"),
        (5000, "XDEL s 2 5002", "2"),
        (5000, "XCLAIM s g b 0 3 5003 JUSTID", "3-0 5003-0"),
        (5000, "XNACK s g FAIL IDS 1 5004", "1"),
    ]);
    server.wall_ms = 6000;
    let mut claimed = Vec::new();
    for _ in 0..12 {
        let reply = server.run("XREADGROUP GROUP g b CLAIM 1 COUNT 500 STREAMS s >");
        claimed.extend(reply.split(' ').filter_map(|word| word.strip_suffix("-0")?.parse::<u64>().ok()));
    }
    let expected: Vec<u64> = [5004].into_iter().chain(4..=5000).chain(5005..=6000).chain([3, 5003]).collect();
    assert_eq!(claimed, expected);
    // One consumer is new, and two entries and two pending entries are gone.
    assert_eq!(server.elements(), unindexed + 1 - 2 - 2 * 2 + expected.len() + 5998);
}

#[test]
fn an_entry_beyond_an_incomplete_index_wakes_a_blocked_client() {
    let mut server = with_backlog(9000, &["g"]);
    server.run("XREADGROUP GROUP g b CLAIM 9000 STREAMS s >");
    server.run("XTRIM s MAXLEN 1");
    assert_eq!(Condition::Claimable("g".into(), 9000).due_ms(&server.keyspace, b"s", 5000), Some(9000));
    server.expect(&[(9000, "XREADGROUP GROUP g b CLAIM 9000 STREAMS s >", "s 9000-0 f v 9000 1")]);
}

#[test]
fn an_iid_is_remembered_for_its_duration_and_within_the_limit_of_its_producer() {
    Server::default().expect(&[
        (1000, "XADD s IDMP p a * f v", "1000-0"),
        (100_999, "XADD s IDMP p a * f other", "1000-0"),
        (101_000, "XADD s IDMP p a * f v", "101000-0"),
        (101_000, "XCFGSET s IDMP-MAXSIZE 1", "OK"),
        (101_001, "XADD s IDMP p a * f v", "101001-0"),
        (101_002, "XADD s IDMP q a * f v", "101002-0"),
        (101_003, "XADD s IDMP p b MAXLEN 0 * f v", "101003-0"),
        (101_004, "XADD s IDMP p b * f v", "101003-0"),
        (101_004, "XADD s IDMP q a * f v", "101002-0"),
        (101_004, "XADD s IDMP p a * f v", "101004-0"),
    ]);
}

#[test]
fn the_records_of_producers_that_never_return_are_removed() {
    let mut server = Server::default();
    for producer in 0..100 {
        server.run(&format!("XADD s IDMP p{producer} i MAXLEN 0 * f v"));
    }
    assert!(server.run("XINFO STREAM s").contains("pids-tracked 100 iids-tracked 100"));
    server.wall_ms = 200_000;
    assert!(server.run("XINFO STREAM s").contains("pids-tracked 0 iids-tracked 0"));
    for _ in 0..50 {
        server.run("XADD s MAXLEN 0 * f v");
    }
    assert_eq!(server.elements(), 0);
}

#[test]
fn automatic_iids_are_those_of_redis() {
    let iid = |fields: &[(&str, &str)]| {
        u128::from_be_bytes(automatic_iid(fields.iter().map(|(field, value)| (field.as_bytes(), value.as_bytes()))))
    };
    assert_eq!(iid(&[("a", "1")]), 0x034b_44ff_c743_320c_e2cb_0799_9104_fc02);
    assert_eq!(iid(&[("b", "2"), ("a", "1")]), 0xc5b2_8293_5f77_a531_23e1_ff7a_302a_11f2);
    assert_eq!(iid(&[("a", "1"), ("a", "1")]), 0x7cd8_8478_6884_2eaf_3c27_06c3_f301_a55b);
}

#[test]
fn released_entries_and_producers_survive_a_dump() {
    let (payload, mut restored) = (with_newer_state().dump(), Server::default());
    restored.restore(payload.clone());
    assert_eq!(restored.dump(), payload);
    restored.expect(&[
        (2000, "XADD s IDMP p i * f v", "1000-0"),
        (2000, "XREADGROUP GROUP g a CLAIM 1 COUNT 2 STREAMS s >", "s 2-0 f v 2000 7 1-0 f v 2000 7"),
    ]);
}

#[test]
fn only_the_file_format_of_redis_keeps_released_entries_and_producers() {
    let payload = with_newer_state().dump();
    for (format, lost, tag) in [(Format::Redis, 0, rdb::tag::REDIS_STREAM_5), (Format::Valkey, 4, rdb::tag::STREAM_3)] {
        let mut value = rdb::decode_payload(&payload, usize::MAX).unwrap();
        assert_eq!(value.fit(format), Ok(lost));
        assert_eq!(rdb::encode_payload(&value)[0], tag);
    }
}
