//! Long keys, collections, and the migrations to formats 3 and 4.

use bytes::Bytes;
use keyval_messages::chain::{RecordKind, Value};
use keyval_messages::collections::drop_collection;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use super::*;
use crate::archive::postgres::server::incompressible;

fn put_kind(kind: RecordKind, key: &str, data: &str) -> Change {
    Change::put(kind, key.to_owned().into(), Value { data: data.to_owned().into(), expires_ms: None })
}

fn recorded_format(server: &Server) -> i64 {
    server.value("SELECT format FROM keyval_format")
}

/// A random change to one of a few keys, so that changes collide: short keys, long ones that do or do not fit the index, and a
/// very long one.
fn any_change(kinds: &'static [RecordKind]) -> impl Strategy<Value = Change> {
    let random = [2_048, 2_049, 3_000, 9_000].map(|length| incompressible(1, length));
    let keys = random.into_iter().chain(["".into(), "c".into(), "ca".into(), "a".into(), "a".repeat(20_000)]);
    let key = prop::sample::select(keys.map(Bytes::from).collect::<Vec<_>>());
    let kind = || prop::sample::select(kinds);
    prop_oneof![
        10 => (kind(), key.clone(), any::<[u8; 2]>(), any::<Option<u64>>()).prop_map(|(kind, key, data, expires_ms)| {
            Change::put(kind, key, Value { data: data.to_vec().into(), expires_ms })
        }),
        5 => (kind(), key.clone()).prop_map(|(kind, key)| match kind {
            RecordKind::Element => Change::DeleteElement(key),
            _ => Change::Delete(key),
        }),
        4 => (key, any::<Option<u64>>()).prop_map(|(key, expiry)| Change::Expire(key, expiry)),
        1 => Just(Change::Clear),
    ]
}

#[test]
fn a_copy_equals_its_changes_before_and_after_the_migration() {
    let Some(server) = Server::start() else { return };
    let appends = |kinds| vec(vec(any_change(kinds), 0..8), 6);
    let all_kinds = &[RecordKind::String, RecordKind::Collection, RecordKind::Element];
    let mut runner = TestRunner::new(Config { cases: 12, max_shrink_iters: 50, ..Config::default() });
    let result = runner.run(&(appends(&[RecordKind::String]), appends(all_kinds)), |(strings, mixed)| {
        let (node, mut all) = (new_node(), Vec::new());
        for appends in [strings, mixed] {
            let archive = archive(&server, node);
            for changes in appends {
                archive.append(&[record(A, copy(1, 1), &changes)]).unwrap();
                all.extend(changes);
                assert_holds(&archive, A, &all);
            }
        }
        Ok(())
    });
    assert!(result.is_ok(), "{:.500}", result.unwrap_err().to_string());
}

#[test]
fn before_level_3_a_copy_with_an_oversized_key_stays_readable_as_format_2() {
    let Some(server) = Server::start() else { return };
    let node = new_node();
    let fitting = [put("a", "1"), put(&incompressible(1, 2_500), "2"), put(&"a".repeat(20_000), "3")];
    let all = [&fitting[..], &[put(&incompressible(1, 3_000), "4"), put(&incompressible(2, 2 << 20), "5")]].concat();
    let archive = archive(&server, node);
    archive.set_feature_level(FeatureLevel::RECORDED);
    archive.append(&[record(A, copy(1, 1), &all)]).unwrap();
    assert_holds(&super::archive(&server, node), A, &all);
    let plain_rows = "SELECT count(*) FROM keyval_keys JOIN keyval_copies USING (copy) WHERE keys IS NULL";
    assert_eq!((recorded_format(&server), server.value::<i64>(plain_rows)), (2, 3));

    // Imitate release 0.1.0, which stores a row count when it connects. It may then delete a long key without seeing that key's
    // format 3 rows, so those must be ignored.
    server.execute("UPDATE keyval_copies SET keys = 3");
    assert_holds(&archive, A, &fitting);
    assert_holds(&at_level_3(super::archive(&server, node)), A, &fitting);
    assert_eq!(server.value::<i64>("SELECT count(*) FROM keyval_keys"), 3);
}

#[test]
fn nodes_stay_connected_while_another_migrates() {
    let Some(server) = Server::start() else { return };
    let (first, second) = (archive(&server, new_node()), archive(&server, new_node()));
    let mut changes = vec![put("a", "1"), put(&incompressible(1, 3_000), "2")];
    for archive in [&first, &second] {
        archive.append(&[record(A, copy(1, 1), &changes)]).unwrap();
    }
    let first = at_level_3(first);
    assert_eq!((first.stale_ranges(), recorded_format(&server)), (Ok(Vec::new()), 3));
    changes.push(put("b", "3"));
    second.append(&[record(A, copy(1, 2), &changes[2..])]).unwrap();
    assert!(newest(&first, A).unwrap().1 == content_of(&changes));

    // Writing a collection makes a node migrate to format 3, even if it has not been told the feature level.
    changes.push(put_kind(RecordKind::Collection, "a", "4"));
    second.append(&[record(A, copy(1, 3), &changes[3..])]).unwrap();
    assert_holds(&second, A, &changes);
    assert_eq!(server.value::<Vec<i64>>("SELECT array_agg(keys ORDER BY copy) FROM keyval_copies"), [3, 4]);
}

#[test]
fn a_mesh_does_not_lock_the_older_nodes_of_another_mesh_out() {
    let Some(server) = Server::start() else { return };
    let stranger = Postgres::new(&server.url(), new_node()).unwrap();
    stranger.join(MeshId(8));
    stranger.append(&[record(A, copy(1, 1), &[put("a", "1")])]).unwrap();
    let (archive, changes) = (at_level_3(archive(&server, new_node())), [put_kind(RecordKind::Element, "a", "2")]);
    archive.append(&[record(A, copy(1, 1), &changes)]).unwrap();
    assert_holds(&archive, A, &changes);
    assert_holds(&stranger, A, &[put("a", "1")]);
    assert_eq!(recorded_format(&server), 2);
}

#[test]
fn a_changed_kind_and_a_missing_extended_row_are_damage() {
    let Some(server) = server() else { return };
    let long = incompressible(1, 3_000);
    let changes = [put_kind(RecordKind::Collection, "a", "1"), put_kind(RecordKind::Element, &long, "2")];
    for (harm, tag) in [
        ("UPDATE keyval_keys SET key = 'ea'", 'c'),
        ("UPDATE keyval_keys SET copy = -copy", 'c'),
        ("DELETE FROM keyval_keys", 'c'),
        ("DELETE FROM keyval_keys", 'L'),
    ] {
        let node = new_node();
        let archive = archive(&server, node);
        archive.append(&[record(A, copy(1, 1), &changes)]).unwrap();
        let (node, tag) = (node.0.cast_signed(), tag as u8);
        server.execute(&format!(
            "{harm} WHERE copy = (SELECT -copy FROM keyval_copies WHERE node = {node}) AND substr(key, 1, 1) = '\\x{tag:x}'"
        ));
        assert!(matches!(read(&archive, A), Err(ArchiveError::Damaged { .. })), "{harm}");
    }
}

/// One record of each kind with a short and with a long key.
fn every_kind_of_row() -> Vec<Change> {
    let kinds = [RecordKind::String, RecordKind::Collection, RecordKind::Element].into_iter().zip(["s", "c", "s"]);
    let puts = kinds.flat_map(|(kind, key)| [put_kind(kind, key, "short"), put_kind(kind, &key.repeat(2_049), "long")]);
    puts.chain([Change::Expire("c".into(), Some(4_102_444_800_000))]).collect()
}

#[test]
fn every_kind_of_row_keeps_its_encoding() {
    let Some(server) = Server::start() else { return };
    at_level_3(archive(&server, new_node())).append(&[record(A, copy(1, 1), &every_kind_of_row())]).unwrap();
    let rows: String = server.value(
        "SELECT string_agg(concat_ws(' ', copy, encode(key, 'hex'), length(value), expires, checksum) || E'\\n', ''
            ORDER BY copy, key) FROM keyval_keys",
    );
    assert_eq!(rows, include_str!("rows.txt"));
}

#[test]
fn a_small_write_to_a_large_copy_reads_few_rows() {
    let Some(server) = Server::start() else { return };
    let node = new_node();
    let small_write = || {
        let archive = at_level_3(archive(&server, node));
        let changes = [&every_kind_of_row()[..], &[Change::Delete("x".into()), Change::DeleteElement("x".into())]];
        archive.append(&[record(A, copy(1, 1), &changes.concat())]).unwrap();
        archive.append(&[record(A, copy(1, 2), &[Change::Expire("s".into(), Some(1))])]).unwrap();
    };
    small_write();
    // Analyze the table while it is tiny, then fill it, so that the planner's statistics are stale.
    server.execute(
        "ALTER TABLE keyval_keys SET (autovacuum_enabled = off); ANALYZE;
         INSERT INTO keyval_keys SELECT copy, int4send(n), '', NULL, 0
         FROM generate_series(1, 10000) AS n, unnest('{1,-1}'::int8[]) AS copy",
    );
    small_write();
    // A server process reports its statistics when it exits.
    let statistic =
        |name| server.value::<i64>(&format!("SELECT {name} FROM pg_stat_user_tables WHERE relname = 'keyval_keys'"));
    wait_until("all updates are reported", || statistic("n_tup_upd") >= 11);
    let index_entries: i64 =
        server.value("SELECT idx_tup_read FROM pg_stat_user_indexes WHERE relname = 'keyval_keys'");
    assert!(statistic("seq_tup_read") + index_entries < 200, "{} and {index_entries}", statistic("seq_tup_read"));
}

#[test]
fn a_drop_deletes_all_rows_of_its_collection_and_no_others() {
    let Some(server) = Server::start() else { return };
    let archive = archive(&server, new_node());
    let element = |serial: &str, subkey: &str| put_kind(RecordKind::Element, &format!("{serial}h{subkey}"), "v");
    let mut all: Vec<Change> = (0..11_000).map(|number| element("serial2", &number.to_string())).collect();
    for serial in ["serial1", "serial2", "serial3"] {
        all.extend([element(serial, "short"), element(serial, &incompressible(1, 3_000)), put(serial, "a key")]);
    }
    archive.append(&[record(A, copy(1, 1), &all)]).unwrap();
    let changes = [element("serial2", "before"), drop_collection(*b"serial2"), element("serial2", "7")];
    archive.append(&[record(A, copy(1, 2), &changes)]).unwrap();
    all.extend(changes);
    assert_holds(&archive, A, &all);
    assert_eq!((server.value::<i64>("SELECT count(*) FROM keyval_keys"), recorded_format(&server)), (10, 3));
}

#[test]
fn a_packed_hash_with_expiries_raises_the_format_to_4() {
    let Some(server) = Server::start() else { return };
    let archive = archive(&server, new_node());
    archive.append(&[record(A, copy(1, 1), &[put_kind(RecordKind::Collection, "hash", "\x01")])]).unwrap();
    assert_eq!(recorded_format(&server), 3);
    archive.append(&[record(A, copy(1, 2), &[put_kind(RecordKind::Collection, "hash", "\x41")])]).unwrap();
    assert_eq!(recorded_format(&server), 4);
}
