//! Tests that no command runs behind a failed write, in the router and in the coordinator that wraps it.

use super::*;
use crate::coordinator::{self, Coordinator};
use keyval_engine::commands::cross_range::batch;
use keyval_messages::request::BatchKind;
use keyval_types::Address;

#[test]
fn the_commands_behind_a_write_without_room_are_refused_in_its_range_only() {
    let mut case = Case::new(None);
    case.submit(1, &[request("a", true)]);
    let effects = case.submit(2, &[set_of(MAX_PARKED_BYTES), request("a", true), request("b", true)]);
    assert_eq!(answers(&effects), [(2, 0, "TRYAGAIN".into()), (2, 1, "TRYAGAIN".into())]);
    assert_eq!(first_reply(&effects[1..]), Rejection::BehindFailure.text());
}

#[test]
fn the_unsent_commands_of_a_batch_are_refused_behind_an_uncertain_write() {
    let mut case = Case::new(Some(TWO));
    case.submit(
        1,
        &[
            RangeRequest {
                operation: RangeOperation::Pull([vec![0; MAX_MESSAGE_BYTES].into()].into()),
                ..unnumbered("a")
            },
            unnumbered("a"),
            request("a", false),
        ],
    );
    case.submit(1, &[unnumbered("a")]);
    let effects = case.carried(TWO, 1, vec![Outcome::Uncertain]);
    assert_eq!(error_codes(&effects), ["UNCERTAIN", "TRYAGAIN", "TRYAGAIN"]);
    assert_eq!(sent(&effects), [(Some(TWO), 2, 1)], "the next batch goes on");
}

#[test]
fn behind_an_uncertain_write_a_returned_write_is_refused_and_a_returned_read_is_resent() {
    let mut case = Case::new(Some(TWO));
    case.submit(1, &[unnumbered("a"), unnumbered("a"), request("a", false)]);
    let effects = case.carried(TWO, 1, vec![Outcome::Uncertain, not_head(), not_head()]);
    assert_eq!(error_codes(&effects), ["UNCERTAIN", "TRYAGAIN"]);
    assert_eq!(sent(&case.until(ms(1_100))), [(Some(TWO), 2, 1)]);
}

fn step(coordinator: &mut Coordinator, instant: Instant, input: Input) -> Vec<Effect> {
    let mut effects = Vec::new();
    coordinator.step(Now { instant, wall_ms: 0 }, input, &mut effects);
    effects
}

fn new_coordinator(head: Option<NodeId>) -> Coordinator {
    let router = Config { me: ME, incarnation: INCARNATION, park: PARK };
    let (script_limits, confinement) = Default::default();
    let config = coordinator::Config { router, worker: 1, clock: None, script_limits, confinement };
    let mut coordinator = Coordinator::new(config);
    step(&mut coordinator, ms(0), adopt(dictionary(1, head)));
    coordinator
}

#[test]
fn the_coordinator_runs_consecutive_relocated_commands_in_one_transaction() {
    let mut coordinator = new_coordinator(Some(TWO));
    let submit = Input::Submit {
        ticket: 1,
        session: 1,
        requests: vec![set_of(1); 3],
        is_from_client_port: true,
        reads_here: false,
    };
    step(&mut coordinator, ms(0), submit);
    let outcomes = vec![Outcome::Rejected(Rejection::Relocated); 3];
    let effects = step(&mut coordinator, ms(1), Input::Carried { peer: TWO, id: 1, from: 0, outcomes });
    let [Effect::Carry { requests, .. }] = &effects[..] else { panic!("{effects:?}") };
    let [RangeRequest { operation: RangeOperation::Batch(BatchKind::Prepare, batch), .. }] = &requests[..] else {
        panic!("{requests:?}")
    };
    assert_eq!(batch::items(batch).count(), 1);
}

#[test]
fn the_coordinator_refuses_the_transactions_behind_a_write_that_finds_no_head() {
    let mut coordinator = new_coordinator(None);
    let spanning = |line: &'static str, write| {
        RangeRequest::command(
            Address::Coordinator(keyval_types::Database::ZERO),
            line.split(' ').map(Into::into).collect(),
            write,
        )
    };
    // A plain read would join the group of the write, and share its error.
    let requests = vec![spanning("MSET a 1 b 2", true), spanning("EVAL_RO return 0", false)];
    let mut effects = step(
        &mut coordinator,
        ms(0),
        Input::Submit { ticket: 1, session: 1, requests, is_from_client_port: true, reads_here: false },
    );
    while answers(&effects).len() < 2 {
        let deadline = coordinator.deadline().expect("the write times out");
        effects.extend(step(&mut coordinator, deadline, Input::Timer));
    }
    assert_eq!(effects.last(), Some(&Effect::Answer { ticket: 1, place: 1, reply: Rejection::BehindFailure.into() }));
}
