//! Visits every state of the transaction model: once with all safety rules (guards), and once without each of them.

use super::model::Step::{Guess, Read, Write};
use super::model::{Event, Guard, Model, Step};
use super::search::Violation;

type Programs = [&'static [Step]; 2];

const OPPOSITE_WRITERS: Programs = [&[Write(0), Write(1)], &[Write(1), Write(0)]];
const WRITER_AND_READER: Programs = [&[Write(0), Write(1)], &[Read(1), Read(0)]];
const READER_AND_WRITER: Programs = [&[Read(0), Read(1)], &[Write(1), Write(0)]];
const WRITE_SKEW: Programs = [&[Read(0), Write(1)], &[Read(1), Write(0)]];
const THREE_RANGES: Programs = [&[Write(0), Read(1), Write(2)], &[Write(1)]];
const WRONG_GUESS: Programs = [&[Guess(1), Write(0)], &[Write(0), Write(1)]];
const ONE_WRITER: Programs = [&[Write(0), Write(1)], &[]];

fn search(model: Model) -> Result<usize, (Violation, Vec<Event>)> {
    super::search::search(&model.events(), |state, event| model.after(state, event), |state| model.check(state))
}

fn assert_no_violation(cases: &[Programs], has_snapshots: bool) {
    for &programs in cases {
        let states = search(Model { programs, has_snapshots, without: None })
            .unwrap_or_else(|found| panic!("{programs:?}: {found:?}"));
        eprintln!("{programs:?}: {states} states");
    }
}

#[test]
fn with_all_guards_every_run_is_atomic_strictly_serializable_and_never_stuck() {
    assert_no_violation(&[OPPOSITE_WRITERS, WRITER_AND_READER, READER_AND_WRITER], false);
}

#[test]
#[ignore = "model: make test-long"]
fn a_wrong_guess_leaves_no_trace() {
    assert_no_violation(&[WRONG_GUESS], false);
}

#[test]
fn a_read_without_locks_sees_a_transaction_whole_or_not_at_all() {
    assert_no_violation(&[ONE_WRITER], true);
}

#[test]
#[ignore = "model: make test-long"]
fn a_read_without_locks_is_atomic_among_conflicting_transactions() {
    assert_no_violation(&[OPPOSITE_WRITERS], true);
}

#[test]
#[ignore = "model: make test-long"]
fn the_same_holds_with_ranges_that_a_writer_only_reads() {
    assert_no_violation(&[WRITE_SKEW, THREE_RANGES], false);
}

#[test]
fn without_any_one_guard_a_rule_is_broken() {
    let cases = [
        (Guard::T1StepWaitsForIntent, WRITER_AND_READER, "serializable"),
        (Guard::T2OlderAttemptWins, OPPOSITE_WRITERS, "deadlock"),
        (Guard::T3TokenIsChecked, WRITER_AND_READER, "has committed"),
        (Guard::T4ReaderValidates, WRITER_AND_READER, "serializable"),
        (Guard::T5ReadWaitsForIntent, OPPOSITE_WRITERS, "serializable"),
        (Guard::T5WriteWaitsForIntent, OPPOSITE_WRITERS, "serializable"),
        (Guard::T5WriteWaitsForLock, OPPOSITE_WRITERS, "serializable"),
        (Guard::T6ReadRangePrepares, WRITE_SKEW, "serializable"),
        (Guard::T7CommitAwaitsPrepares, OPPOSITE_WRITERS, "serializable"),
        (Guard::T8DoubtIsNoAbort, OPPOSITE_WRITERS, "has committed"),
        (Guard::T9StatusDropsLocks, OPPOSITE_WRITERS, "has committed"),
        (Guard::T9StatusWrites, OPPOSITE_WRITERS, "has committed"),
        (Guard::T10ApplyNeedsDecision, OPPOSITE_WRITERS, "serializable"),
        (Guard::T10AbortNeedsDecision, OPPOSITE_WRITERS, "serializable"),
        (Guard::T11HeadAsksPrimary, OPPOSITE_WRITERS, "for ever"),
        (Guard::T14DecisionOutlivesIntents, OPPOSITE_WRITERS, "serializable"),
        (Guard::T14DecisionOutlivesDoubt, OPPOSITE_WRITERS, "has committed"),
        (Guard::T15GuessedRangeAborts, WRONG_GUESS, "serializable"),
        (Guard::T16KeysAreUnchanged, ONE_WRITER, "not atomic"),
        (Guard::T16ApplyIsAChange, ONE_WRITER, "not atomic"),
        (Guard::T16ReadWaitsForIntent, ONE_WRITER, "not atomic"),
        (Guard::G25CommitIsSentOnce, OPPOSITE_WRITERS, "has committed"),
    ];
    for (guard, programs, expected) in cases {
        let model = Model { programs, has_snapshots: programs == ONE_WRITER, without: Some(guard) };
        let (violation, run) = search(model).expect_err(&format!("{guard:?}"));
        eprintln!("without {guard:?}, {violation}: {run:?}");
        assert!(violation.contains(expected), "without {guard:?}, {violation}: {run:?}");
    }
}
