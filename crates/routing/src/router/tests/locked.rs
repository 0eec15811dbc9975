//! Tests of commands that wait at their head for a live transaction.

use super::*;

const LOCKED: Outcome = Outcome::NotApplied(NotApplied::Locked);
const NO_ROOM: Outcome = Outcome::NotApplied(NotApplied::LockedNoRoom);

/// The id and the number of commands of the only message in `effects`, which contain nothing else.
fn only_message(effects: &[Effect]) -> (u64, usize) {
    let ([(_, id, count)], 1) = (&sent(effects)[..], effects.len()) else { panic!("{effects:?}") };
    (*id, *count)
}

#[test]
fn a_locked_command_and_those_behind_it_are_resent_at_once_and_never_time_out() {
    let mut case = Case::new(Some(TWO));
    let (mut id, mut count) = only_message(&case.submit(1, &[request("a", true)]));
    assert_eq!(case.submit(1, &[request("a", false)]), []);
    for _ in 0..100 {
        assert_eq!(case.until(case.now + PARK / 2), []);
        (id, count) = only_message(&case.carried(TWO, id, vec![LOCKED; count]));
    }
    assert_eq!(answers(&case.carried(TWO, id, vec![ok(), ok()])), [(1, 0, "OK".into()), (2, 0, "OK".into())]);
}

#[test]
fn waiters_without_room_pause_without_errors_and_delay_no_other_session() {
    for waiters in [10, 2_000] {
        let mut case = Case::new(Some(ME));
        let mut messages: Vec<_> = (0..waiters).flat_map(|it| sent(&case.submit(it, &[request("a", true)]))).collect();
        for _ in 0..20 {
            for (_, ticket, count) in messages {
                assert_eq!(case.step(Input::Outcomes { ticket, from: 0, outcomes: vec![NO_ROOM; count] }), []);
            }
            let (ticket, _) = only_message(&case.submit(waiters, &[request("{a}other", true)]));
            case.step(Input::Outcomes { ticket, from: 0, outcomes: vec![ok()] });
            let effects = case.until(case.now + Duration::from_millis(100));
            assert_eq!(only_message(&effects).1 as u64, waiters);
            messages = sent(&effects);
        }
    }
}

#[test]
fn an_extended_deadline_delays_no_other_timeout_and_ends_itself() {
    let mut case = Case::new(Some(TWO));
    let (id, _) = only_message(&case.submit(1, &[request("a", true)]));
    let start = case.now;
    case.step(adopt(dictionary(2, None)));
    case.submit(2, &[request("a", true)]);
    case.until(start + PARK / 2);
    assert_eq!(case.carried(TWO, id, vec![LOCKED]), []);
    assert_eq!(answers(&case.until(start + PARK)), [(2, 0, "CLUSTERDOWN".into())]);
    assert_eq!(answers(&case.until(start + PARK / 2 + PARK)), [(1, 0, "CLUSTERDOWN".into())]);
}

#[test]
fn a_numbered_write_in_doubt_waits_for_locks_like_any_other() {
    let mut case = Case::new(Some(TWO));
    let (mut id, _) = only_message(&case.submit(1, &[lost(5, request("a", true))]));
    for _ in 0..10 {
        case.until(case.now + PARK / 2);
        (id, _) = only_message(&case.carried(TWO, id, vec![LOCKED]));
    }
    assert_eq!(answers(&case.carried(TWO, id, vec![ok()])), [(1, 0, "OK".into())]);
}

#[test]
fn a_withdrawn_command_gets_no_more_time() {
    let mut case = Case::new(Some(TWO));
    let (id, _) = only_message(&case.submit(1, &[request("a", true)]));
    case.step(Input::Withdraw(1));
    assert_eq!(answers(&case.carried(TWO, id, vec![LOCKED])), [(1, 0, "TRYAGAIN".into())]);
}
