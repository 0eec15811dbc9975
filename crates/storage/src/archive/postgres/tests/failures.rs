//! Timeouts, a frozen server, and a failover that loses transactions.

use rustix::process::{Pid, Signal, kill_process};

use super::*;

#[test]
fn a_large_batch_is_split_into_statements_and_stays_atomic() {
    let Some(server) = Server::start() else { return };
    let archive = archive(&server, new_node());
    let large = (0..3).map(|key| put(&format!("large {key}"), &"v".repeat(3 << 20)));
    let changes: Vec<Change> = (0..11_000).map(|key| put(&key.to_string(), "v")).chain(large).collect();
    archive.ranges().unwrap();
    server.execute("CREATE SEQUENCE statements");
    server.before_each_put("IF nextval('statements') = 6 THEN RAISE 'the sixth statement fails'; END IF");
    let error = archive.append(&[record(A, copy(1, 1), &changes)]).unwrap_err();
    assert!(error.to_string().contains("the sixth statement fails"), "{error}");
    assert_eq!(server.value::<i64>("SELECT count(*) FROM keyval_keys"), 0);

    archive.append(&[record(A, copy(1, 1), &changes)]).unwrap();
    assert_holds(&archive, A, &changes);
    archive.append(&[record(A, copy(1, 2), &[Change::Clear, put("a", "1")])]).unwrap();
    assert_holds(&archive, A, &[put("a", "1")]);
}

#[test]
fn a_statement_that_times_out_gets_more_time() {
    let Some(server) = Server::start() else { return };
    let append_deadline = Deadline::new(Duration::from_millis(100));
    let archive = Postgres { append_deadline, ..archive(&server, new_node()) };
    archive.ranges().unwrap();
    server.before_each_put("PERFORM pg_sleep(0.3)"); // deliberate delay: a slow statement
    let append = || archive.append(&[record(A, copy(1, 1), &[put("a", "1")])]);
    assert!(append().unwrap_err().to_string().contains("statement timeout"));
    wait_until("the append succeeds", || append().is_ok());
    assert_holds(&archive, A, &[put("a", "1")]);
}

#[test]
fn a_frozen_connection_is_replaced() {
    let Some(server) = Server::start() else { return };
    let append_deadline = Deadline::new(Duration::from_millis(100));
    let archive = Postgres { append_deadline, ..archive(&server, new_node()) };
    archive.ranges().unwrap();
    let backend = Pid::from_raw(server.value("SELECT pid FROM pg_stat_activity WHERE application_name = 'keyval'"));
    let append = || archive.append(&[record(A, copy(1, 1), &[put("a", "1")])]);
    kill_process(backend.unwrap(), Signal::STOP).unwrap();
    let first = append();
    wait_until("the append succeeds", || append().is_ok());
    kill_process(backend.unwrap(), Signal::CONT).unwrap();
    assert!(first.unwrap_err().to_string().contains("has not responded"));
    assert_holds(&archive, A, &[put("a", "1")]);
}

#[test]
fn a_commit_whose_reply_was_lost_is_not_damage() {
    let Some(server) = Server::start() else { return };
    let append_deadline = Deadline::new(Duration::from_millis(100));
    let archive = Postgres { append_deadline, ..archive(&server, new_node()) };
    wait_until("the append succeeds", || archive.append(&[record(A, copy(1, 1), &[put("a", "1")])]).is_ok());
    // Commits wait for a standby that does not exist.
    let set_standby = |name: &str| {
        server.execute(&format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'"));
        server.execute("SELECT pg_reload_conf()");
    };
    set_standby("absent");
    let append = || archive.append(&[record(A, copy(1, 2), &[put("b", "2")])]);
    wait_until("a commit hangs", || append().is_err_and(|error| error.to_string().contains("has not responded")));
    set_standby("");
    wait_until("the commit has ended", || {
        server.value("SELECT count(*) = 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
    });
    assert_eq!(archive.stale_ranges(), Ok(Vec::new()));
    assert_holds(&archive, A, &[put("a", "1"), put("b", "2")]);
}

#[test]
fn nothing_is_written_on_top_of_a_copy_that_a_failover_has_set_back() {
    let Some(mut server) = Server::start() else { return };
    let archive = archive(&server, new_node());
    let (intact, partial, dropped) = (RangeId(1), RangeId(2), RangeId(3));
    let transfer = ArchivedCopy { whole: false, ..copy(1, 1) };
    let first = [(A, copy(1, 1)), (intact, copy(1, 1)), (partial, transfer), (dropped, copy(1, 1))];
    archive.append(&first.map(|(range, copy)| record(range, copy, &[put("old", "1")]))).unwrap();
    server.create_lagging_standby();
    let second = [(A, copy(1, 2)), (B, copy(1, 2)), (partial, transfer)];
    archive.append(&second.map(|(range, copy)| record(range, copy, &[put("new", "2")]))).unwrap();
    archive.append(&[Record { range: dropped, copy: None, changes: Default::default() }]).unwrap();
    assert_eq!(archive.stale_ranges(), Ok(Vec::new()));

    server.promote_standby();
    wait_until("the archive has reconnected", || archive.ranges().is_ok());
    assert_eq!(archive.stale_ranges(), Ok(vec![A, partial, B]));
    for range in [A, partial, B] {
        let refused = archive.append(&[record(range, copy(1, 3), &[put("later", "3")])]);
        assert!(matches!(refused, Err(ArchiveError::Damaged { .. })), "{refused:?}");
        archive.append(&[record(range, copy(1, 3), &[Change::Clear, put("later", "3")])]).unwrap();
        assert_holds(&archive, range, &[put("later", "3")]);
    }
    archive.append(&[intact, dropped].map(|range| record(range, copy(1, 3), &[put("later", "3")]))).unwrap();
    assert_holds(&archive, intact, &[put("old", "1"), put("later", "3")]);
    assert_holds(&archive, dropped, &[put("later", "3")]);
    assert_eq!(archive.stale_ranges(), Ok(Vec::new()));
}
