//! Tests the string-key checker on hand-written histories, and compares its search with brute force on random ones.

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use keyval_engine::commands;
use keyval_engine::keyspace::Keyspace;
use keyval_types::{Instant, Now};

fn call(asked: ObjectCommand, came: CallOutcome, start: u64, end: u64) -> Call {
    spanning(asked, came, (start, 1), (end, 1))
}

fn spanning(asked: ObjectCommand, came: CallOutcome, start: (u64, u64), end: (u64, u64)) -> Call {
    let side = |side: (u64, u64)| (Time(side.0), Generation(side.1));
    Call { key: (0, 0), asked, came, start: side(start), end: side(end) }
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn set(value: &str) -> ObjectCommand {
    ObjectCommand::Set(text(value))
}

fn swap(old: &str, new: &str) -> ObjectCommand {
    ObjectCommand::Swap { old: text(old), new: text(new) }
}

fn ok() -> CallOutcome {
    CallOutcome::Answer(Reply::ok())
}

fn number(number: i64) -> CallOutcome {
    CallOutcome::Answer(Reply::Integer(number))
}

fn bulk(value: &str) -> CallOutcome {
    CallOutcome::Answer(Reply::text(value))
}

fn nothing() -> CallOutcome {
    CallOutcome::Answer(Reply::Null)
}

use CallOutcome::{Refused, Unknown};
use ObjectCommand::{Append, Count, Delete, Get, Take};

/// Checks the calls as if they ran one after another, and returns the index of the first whose reply is not linearizable.
fn first_unexplained(calls: Vec<(ObjectCommand, CallOutcome)>) -> Option<usize> {
    let times = (1..).step_by(2);
    let history: Vec<Call> =
        calls.into_iter().zip(times).map(|((asked, came), at)| call(asked, came, at, at + 1)).collect();
    match check(&history) {
        Ok(()) => None,
        Err(CheckError::Wrong(wrong)) => history.iter().position(|call| *call == *wrong),
        Err(CheckError::Unfinished) => panic!("the history is small enough to search"),
    }
}

#[test]
fn histories_that_are_not_linearizable_are_found() {
    // Not linearizable: a value is read after its acknowledged deletion.
    assert_eq!(first_unexplained(vec![(set("a"), ok()), (Delete, number(1)), (Get, bulk("a"))]), Some(2));
    // An increment with an unknown outcome may count once or not at all, but not twice.
    assert_eq!(first_unexplained(vec![(Count, Unknown), (Count, number(2))]), None);
    assert_eq!(first_unexplained(vec![(Count, Unknown), (Count, number(1)), (Count, number(3))]), None);
    assert_eq!(first_unexplained(vec![(Count, Unknown), (Count, number(3))]), Some(1));
    assert_eq!(first_unexplained(vec![(Count, Refused), (Count, number(2))]), Some(1));
    // Not linearizable: two conditional writes both find the key missing.
    let once = |value: &str| ObjectCommand::SetOnce(text(value));
    assert_eq!(first_unexplained(vec![(once("a"), number(1)), (once("b"), number(1))]), Some(1));
    assert_eq!(
        first_unexplained(vec![
            (ObjectCommand::SetIfNone(text("a")), ok()),
            (ObjectCommand::SetIfNone(text("b")), ok())
        ]),
        Some(1)
    );
    // Not linearizable: a compare-and-swap succeeds against a value that has been replaced.
    assert_eq!(first_unexplained(vec![(set("a"), ok()), (swap("a", "b"), ok()), (swap("a", "c"), ok())]), Some(2));
    assert_eq!(first_unexplained(vec![(set("a"), ok()), (swap("a", "b"), ok()), (swap("a", "c"), nothing())]), None);
    // Not linearizable: a read returns an old value after a newer one was read.
    assert_eq!(
        first_unexplained(vec![(set("a"), ok()), (set("b"), ok()), (Get, bulk("b")), (Get, bulk("a"))]),
        Some(3)
    );
    assert_eq!(
        first_unexplained(vec![(set("a"), ok()), (set("b"), Unknown), (Get, bulk("b")), (Get, bulk("a"))]),
        Some(3)
    );
    assert_eq!(
        first_unexplained(vec![(set("a"), ok()), (set("b"), Unknown), (Get, bulk("a")), (Get, bulk("b"))]),
        None
    );
    // Not linearizable: `GETDEL` returns the same value twice, or appends are reordered.
    assert_eq!(first_unexplained(vec![(set("a"), ok()), (Take, bulk("a")), (Take, bulk("a"))]), Some(2));
    let appended = |last: &str| vec![(Append(text("a")), number(1)), (Append(text("b")), number(2)), (Get, bulk(last))];
    assert_eq!((first_unexplained(appended("ab")), first_unexplained(appended("ba"))), (None, Some(2)));
    assert_eq!(first_unexplained(vec![(set("a"), Refused), (Get, bulk("a"))]), Some(1));
}

#[test]
fn a_generation_starts_empty_or_with_one_inherited_value() {
    let before = [call(set("a"), ok(), 1, 2)];
    let then = |asked, came, at| spanning(asked, came, (at, 2), (at + 1, 2));
    let all = |calls: &[Call]| check(&[&before[..], calls].concat());
    assert_eq!(all(&[then(Get, nothing(), 5), then(Delete, number(0), 7)]), Ok(()));
    assert_eq!(all(&[then(Delete, number(1), 5), then(Get, nothing(), 7)]), Ok(()));
    assert_eq!(all(&[then(Append(text("+")), number(2), 5), then(Get, bulk("a+"), 7)]), Ok(()));
    assert!(all(&[then(Get, bulk("a"), 5), then(Get, nothing(), 7)]).is_err());
    assert!(all(&[then(Get, bulk("a"), 5), then(Get, bulk("b"), 7)]).is_err());
    assert!(all(&[then(Get, nothing(), 5), then(Get, bulk("a"), 7)]).is_err());
    // Before the range's first restart, the key cannot have a value that nobody wrote.
    assert!(check(&[then(Get, bulk("a"), 5)]).is_err());
    // A write sent before the range restarted may take effect afterwards, if its outcome is unknown or its reply came afterwards.
    for early in [call(set("b"), Unknown, 3, 4), spanning(set("b"), ok(), (3, 1), (6, 2))] {
        assert_eq!(all(&[early.clone(), then(Get, nothing(), 7), then(Get, bulk("b"), 9)]), Ok(()));
        assert!(all(&[early, then(Get, bulk("b"), 7), then(Get, nothing(), 9)]).is_err());
    }
}

#[test]
fn a_history_that_is_too_wide_is_reported_as_unfinished() {
    let unknown = |index: u64| call(Append(text(&format!("+{index}"))), Unknown, index, index);
    let history: Vec<Call> = (0..9).map(unknown).chain([call(Get, bulk("?"), 20, 21)]).collect();
    assert_eq!(check(&history), Err(CheckError::Unfinished));
    let mut checker = Objects::default();
    history
        .iter()
        .for_each(|call| checker.observe(Time(0), &Fact::Called(call)).expect("histories are checked only at the end"));
    assert_eq!((checker.finish(), checker.unfinished()), (Ok(()), 1));
}

/// A random command. Values come from a small pool, so that commands interact.
fn random_command(random: &mut ChaCha8Rng) -> ObjectCommand {
    let mut value = || text(["1", "2", "+3"][random.gen_range(0..3)]);
    let (one, other) = (value(), value());
    match random.gen_range(0..10) {
        0 => set("3"),
        1 => ObjectCommand::Set(one),
        2 => ObjectCommand::SetIfNone(one),
        3 => ObjectCommand::SetOnce(one),
        4 => ObjectCommand::Swap { old: one, new: other },
        5 => ObjectCommand::Exchange(one),
        6 => {
            if random.gen_ratio(1, 2) {
                Take
            } else {
                Delete
            }
        }
        7 => Count,
        8 => Append(one),
        _ => Get,
    }
}

#[test]
fn the_model_agrees_with_the_engine() {
    let random = &mut ChaCha8Rng::seed_from_u64(2);
    let (mut keyspace, mut state) = (Keyspace::default(), KeyState::Missing);
    let now = Now { instant: Instant(0), wall_ms: 0 };
    for _ in 0..20_000 {
        let asked = random_command(random);
        let executed = commands::execute(&mut keyspace, now, &asked.arguments(&text("key")));
        executed.changes.iter().for_each(|change| keyspace.apply(change));
        let next = explain(&state, &asked, &executed.reply);
        state = next.unwrap_or_else(|| panic!("{asked:?} of {state:?} is answered {:?}", executed.reply));
    }
}

/// Checks linearizability by trying every order. Feasible only for small histories.
fn try_all(history: &[Call], done: u32, state: &KeyState) -> bool {
    let open = |index: &usize| done & (1 << index) == 0;
    let must = |index: &usize| matches!(history[*index].came, CallOutcome::Answer(_));
    let waiting = || (0..history.len()).filter(open);
    if !waiting().any(|index| must(&index)) {
        return true;
    }
    // An operation that finished before another started must come first.
    let bound = waiting().filter(must).map(|index| history[index].end.0).min();
    waiting().filter(|index| bound.is_none_or(|bound| bound >= history[*index].start.0)).any(|index| {
        let call = &history[index];
        let after = match &call.came {
            CallOutcome::Answer(answer) => explain(state, &call.asked, answer),
            Unknown => Some(execute(state, &call.asked).0),
            Refused => None,
        };
        after.is_some_and(|after| try_all(history, done | 1 << index, &after))
    })
}

/// A random linearizable history: each operation takes effect at an instant between its start and its end.
fn linearizable_history(random: &mut ChaCha8Rng) -> Vec<Call> {
    let count = random.gen_range(2..8);
    let mut points: Vec<u64> = (0..count).map(|_| random.gen_range(1..20)).collect();
    points.sort_unstable();
    let mut state = KeyState::Missing;
    let mut history = Vec::new();
    for point in points {
        let asked = random_command(random);
        let (start, end) = (point - random.gen_range(0..=point.min(5)), point + random.gen_range(0..5));
        let (after, reply) = execute(&state, &asked);
        let came = match random.gen_range(0..8) {
            0 => Unknown,
            1 => Refused,
            _ => CallOutcome::Answer(reply),
        };
        if came != Refused && (came != Unknown || random.gen_ratio(1, 2)) {
            state = after;
        }
        history.push(call(asked, came, start, end));
    }
    history
}

#[test]
fn the_search_agrees_with_brute_force_on_random_histories() {
    let (mut good, mut bad) = (0, 0);
    let random = &mut ChaCha8Rng::seed_from_u64(1);
    for _ in 0..40_000 {
        let mut history = linearizable_history(random);
        // Try to corrupt the history by giving one operation the outcome of another.
        if random.gen_ratio(3, 4) {
            let (one, other) = (random.gen_range(0..history.len()), random.gen_range(0..history.len()));
            history[one].came = history[other].came.clone();
        }
        let explained = try_all(&history, 0, &KeyState::Missing);
        assert_eq!(check(&history).is_ok(), explained, "{history:#?}");
        if explained { good += 1 } else { bad += 1 }
    }
    assert!(good > 5_000 && bad > 5_000, "{good} good, {bad} bad");
}
