//! Tests that diverted commands are handed to the coordinator, and keep their order.

use keyval_types::{Address, Database};

use super::*;
use crate::router::diversion::Run;

fn case() -> Case {
    let mut case = Case::new(Some(TWO));
    case.router = case.router.with_diversion(Arc::default());
    case
}

fn set(key: &'static str) -> RangeRequest {
    RangeRequest { words: vec!["SET".into(), key.into(), "1".into()].into(), ..request(key, true) }
}

fn moved() -> Outcome {
    Outcome::Rejected(Rejection::Relocated)
}

fn only_run(case: &mut Case) -> Run {
    let [run] = <[Run; 1]>::try_from(case.router.take_coordinator_work().runs).expect("one run");
    run
}

fn finish(case: &mut Case, run: &Run, reply: &Reply) -> Vec<Effect> {
    let (mut effects, replies) =
        (Vec::new(), (0..run.requests.len() as u32).map(|at| (at, reply.clone().into())).collect());
    case.router.finish_run(case.now, &run.id, replies, &mut effects);
    effects.extend(case.step(Input::Timer));
    effects
}

#[test]
fn consecutive_diverted_commands_form_one_run_on_both_ports() {
    for is_from_client_port in [true, false] {
        let mut case = case();
        case.step(adopt(dictionary(2, Some(ME))));
        case.submit_at(1, &[set("a"), set("b"), set("a")], is_from_client_port);
        let outcomes = vec![Outcome::Rejected(Rejection::Oversized), moved(), moved()];
        assert_eq!(case.step(Input::Outcomes { ticket: 1, from: 0, outcomes }), []);
        let run = only_run(&mut case);
        assert!(run.requests.iter().all(|request| request.to == Address::Coordinator(Database::ZERO)));
        assert_eq!(answers(&finish(&mut case, &run, &Reply::ok())), [0, 1, 2].map(|at| (1, at, "OK".to_owned())));
        assert!(case.router.queues.is_empty() && case.router.deadline().is_none());
    }
}

#[test]
fn a_run_waits_for_the_earlier_commands_of_its_batch() {
    let mut case = case();
    case.submit(1, &[set("a"), set("b")]);
    case.step(Input::Carried { peer: TWO, id: 1, from: 1, outcomes: vec![moved()] });
    assert!(!case.router.has_runs());
    case.carried(TWO, 1, vec![ok()]);
    assert_eq!(only_run(&mut case).id.places, [1]);
}

#[test]
fn a_later_batch_waits_for_a_run_however_long_it_takes() {
    let mut case = case();
    case.submit(1, &[set("a")]);
    case.carried(TWO, 1, vec![moved()]);
    let run = only_run(&mut case);
    assert_eq!(case.submit(1, &[set("a")]), []);
    assert_eq!(case.until(case.now + 3 * PARK), []);
    assert_eq!(sent(&finish(&mut case, &run, &Reply::ok())), [(Some(TWO), 2, 1)]);
}

#[test]
fn a_diverted_command_is_no_longer_in_doubt_and_its_failure_stops_those_behind_it() {
    let mut case = case();
    case.submit(1, &[lost(5, set("a")), set("a")]);
    case.carried(TWO, 1, vec![moved(), not_head()]);
    let run = only_run(&mut case);
    assert_eq!(run.requests[0].words, set("a").words);
    assert_eq!(error_codes(&finish(&mut case, &run, &errors::try_again())), ["TRYAGAIN"; 2]);
}

#[test]
fn a_diverted_command_that_was_overtaken_is_refused_whichever_reply_comes_first() {
    for order in [[0, 1], [1, 0]] {
        let mut case = case();
        case.submit(1, &[set("a"), set("a")]);
        let reply = |from| {
            let outcomes = vec![if from == 0 { moved() } else { ok() }];
            case.step(Input::Carried { peer: TWO, id: 1, from, outcomes })
        };
        let effects: Vec<_> = order.into_iter().flat_map(reply).collect();
        assert_eq!((error_codes(&effects), case.router.has_runs()), (vec!["TRYAGAIN"], false));
    }
}

fn flush() -> RangeRequest {
    RangeRequest { words: vec!["FLUSHDB".into()].into(), groups: 3, ..set("a") }
}

#[test]
fn a_command_for_a_whole_range_is_stale_even_if_it_was_in_doubt() {
    for reply in [Rejection::Stale, Rejection::Relocated] {
        let mut case = case();
        case.submit(1, &[lost(5, flush())]);
        let effects = case.carried(TWO, 1, vec![Outcome::Rejected(reply)]);
        assert_eq!(effects, [Effect::Answer { ticket: 1, place: 0, reply: Rejection::Stale.into() }]);
    }
}

#[test]
fn a_request_that_cannot_be_a_transaction_is_resent_between_the_runs_around_it() {
    let mut case = case();
    case.submit(1, &[set("a"), flush(), set("a")]);
    assert_eq!(case.carried(TWO, 1, vec![moved(), moved(), moved()]), []);
    let run = only_run(&mut case);
    assert_eq!(run.id.places, [0]);
    assert_eq!(sent(&finish(&mut case, &run, &Reply::ok())), [(Some(TWO), 2, 1)]);
    assert!(!case.router.has_runs());
    case.carried(TWO, 2, vec![ok()]);
    assert_eq!(only_run(&mut case).id.places, [2]);
}

#[test]
fn a_malformed_command_is_resent_if_its_reply_comes_before_that_of_the_diverted_one() {
    let mut case = case();
    let words = vec!["LMPOP".into(), "-9".into(), "a".into(), "LEFT".into()].into();
    case.submit(1, &[set("a"), RangeRequest { words, ..set("a") }]);
    assert_eq!(case.step(Input::Carried { peer: TWO, id: 1, from: 1, outcomes: vec![moved()] }), []);
    assert_eq!(case.carried(TWO, 1, vec![moved()]), []);
    let run = only_run(&mut case);
    assert_eq!(run.id.places, [0]);
    assert_eq!(sent(&finish(&mut case, &run, &Reply::ok())), [(Some(TWO), 2, 1)]);
}

#[test]
fn an_internal_request_gets_the_reply_itself() {
    let mut case = case();
    case.submit(1, &[RangeRequest { words: vec!["JOIN".into(), "x".into()].into(), ..request("a", false) }]);
    assert_eq!(
        case.carried(TWO, 1, vec![moved()]),
        [Effect::Answer { ticket: 1, place: 0, reply: Rejection::Relocated.into() }]
    );
}

#[test]
fn a_withdrawn_command_is_refused_when_it_is_diverted() {
    let mut case = case();
    case.submit(1, &[set("a")]);
    case.step(Input::Withdraw(1));
    assert_eq!(error_codes(&case.carried(TWO, 1, vec![moved()])), ["TRYAGAIN"]);
    assert!(!case.router.has_runs() && case.router.queues.is_empty());
}
