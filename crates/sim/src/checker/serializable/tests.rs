//! Hand-written histories, one for each anomaly.

use super::ListOutcome::{Committed, Refused, Unknown};
use super::*;

/// One transaction of a test history: its start time, its outcome and its commands.
type Row = (u64, ListOutcome, Vec<ListAccess>);

fn append(list: usize, element: u64) -> ListAccess {
    ListAccess::Append { list, element, length: None }
}

fn read(list: usize, elements: &[u64]) -> ListAccess {
    ListAccess::Read { list, elements: Some(elements.to_vec()) }
}

/// A committed transaction that overlaps in time with all others that this function builds.
fn concurrent(accesses: &[ListAccess]) -> Row {
    (0, Committed(Time(10)), accesses.to_vec())
}

/// A committed transaction that starts after all those from `concurrent` have ended.
fn later(accesses: &[ListAccess]) -> Row {
    (20, Committed(Time(30)), accesses.to_vec())
}

fn verdict(rows: &[Row]) -> Result<(), String> {
    let mut checker = Serializable::default();
    for (id, (start, outcome, accesses)) in (0..).zip(rows.iter().cloned()) {
        let transaction = ListTransaction { round: 1, id, start: Time(start), accesses, outcome };
        checker.observe(Time(0), &Fact::ListTransaction(&transaction))?;
    }
    checker.finish()
}

#[track_caller]
fn assert_found(rows: &[Row], anomaly: &str) {
    let found = verdict(rows).expect_err("the history has an anomaly");
    assert!(found.contains(anomaly), "{found}");
}

#[test]
fn a_serial_history_passes() {
    let rows = [
        concurrent(&[read(0, &[1]), append(0, 3), read(0, &[1, 3]), append(1, 4)]),
        concurrent(&[append(0, 1), append(1, 2)]),
        concurrent(&[read(0, &[]), read(1, &[])]),
        (0, Refused, vec![append(0, 5)]),
        later(&[read(0, &[1, 3]), read(1, &[2, 4]), append(1, 6)]),
    ];
    assert_eq!(verdict(&rows), Ok(()));
}

#[test]
fn opposite_orders_of_writes_are_a_cycle() {
    let writers = [concurrent(&[append(0, 1), append(1, 2)]), concurrent(&[append(0, 3), append(1, 4)])];
    assert_found(&[&writers[..], &[later(&[read(0, &[1, 3]), read(1, &[4, 2])])]].concat(), "write-write");
}

#[test]
fn transactions_that_read_from_each_other_are_a_cycle() {
    assert_found(
        &[concurrent(&[append(0, 1), read(1, &[2])]), concurrent(&[append(1, 2), read(0, &[1])])],
        "write-read",
    );
}

#[test]
fn write_skew_is_a_cycle() {
    assert_found(&[concurrent(&[read(0, &[]), append(1, 1)]), concurrent(&[read(1, &[]), append(0, 2)])], "read-write");
}

#[test]
fn a_read_of_half_a_transaction_is_a_cycle() {
    assert_found(&[concurrent(&[append(0, 1), append(1, 2)]), concurrent(&[read(0, &[1]), read(1, &[])])], "cycle");
    assert_found(&[concurrent(&[append(0, 1), append(0, 2)]), concurrent(&[read(0, &[1])])], "cycle");
}

#[test]
fn a_stale_read_is_a_cycle_only_after_the_write_has_ended() {
    assert_eq!(verdict(&[concurrent(&[append(0, 1)]), concurrent(&[read(0, &[])])]), Ok(()));
    assert_found(&[concurrent(&[append(0, 1)]), later(&[read(0, &[])])], "real time");
}

#[test]
fn an_unknown_outcome_is_all_or_nothing_at_any_later_time() {
    let unknown = (0, Unknown, vec![append(0, 1), append(1, 2)]);
    let nothing = concurrent(&[read(0, &[]), read(1, &[])]);
    assert_eq!(verdict(&[unknown.clone(), later(&[read(0, &[]), read(1, &[])])]), Ok(()));
    assert_eq!(verdict(&[unknown.clone(), nothing, later(&[read(0, &[1]), read(1, &[2])])]), Ok(()));
    assert_found(&[unknown, concurrent(&[read(0, &[1])]), later(&[read(1, &[])])], "cycle");
}

#[test]
fn elements_that_nobody_has_committed_are_found() {
    assert_found(&[(0, Refused, vec![append(0, 1)]), later(&[read(0, &[1])])], "refused");
    assert_found(&[concurrent(&[append(1, 1)]), later(&[read(0, &[1])])], "nobody has appended");
}

#[test]
fn duplicates_and_diverging_reads_are_found() {
    assert_found(&[concurrent(&[append(0, 1)]), later(&[read(0, &[1, 1])])], "duplicate");
    assert_found(&[concurrent(&[append(0, 1), read(0, &[1])]), concurrent(&[append(0, 2), read(0, &[2])])], "both");
}

#[test]
fn a_lost_append_is_found() {
    let first = |element| concurrent(&[ListAccess::Append { list: 0, element, length: Some(1) }]);
    assert_found(&[first(1), first(2), concurrent(&[read(0, &[2])])], "lost");
    assert_found(&[concurrent(&[append(0, 1)]), concurrent(&[append(0, 2)]), later(&[read(0, &[2])])], "cycle");
}

#[test]
fn a_transaction_reads_exactly_its_earlier_appends() {
    assert_found(&[concurrent(&[append(0, 1), read(0, &[])])], "its own");
    assert_found(&[concurrent(&[read(0, &[1]), append(0, 1)])], "its own");
}
