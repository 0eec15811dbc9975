//! Tests that a transaction on a pinned (single-range) database is resent when its outcome is unknown, in a mesh that does not
//! number its writes.

use keyval_messages::request::TransactionId;

use super::*;

const PINNED: RangeId = RangeId(RANGES);

fn pinned_at(version: u64, head: NodeId) -> Input {
    let mut dictionary = dictionary(version, Some(TWO));
    dictionary.chains.push(chain(Some(head), version));
    adopt(dictionary)
}

fn case() -> Case {
    let mut case = Case::at(UNNUMBERED, Some(TWO));
    case.step(pinned_at(2, TWO));
    case
}

fn exec(range: RangeId) -> RangeRequest {
    RangeRequest::command(range, vec!["EXEC".into(), "k".into(), "0".into()].into(), true)
}

/// The transaction id of the single request that `effects` forward to another node.
fn carried_id(effects: &[Effect]) -> Option<TransactionId> {
    let [Effect::Carry { requests, .. }] = effects else { panic!("{effects:?}") };
    assert_eq!(requests.len(), 1);
    if let RangeOperation::Once(id) = requests[0].operation { Some(id) } else { None }
}

#[test]
fn a_transaction_is_resent_to_the_next_head_ahead_of_later_commands() {
    for failure in
        [Input::LinkDown(TWO), Input::Carried { peer: TWO, id: 1, from: 0, outcomes: vec![Outcome::Uncertain] }]
    {
        let mut case = case();
        let id = carried_id(&case.submit(7, &[exec(PINNED)])).expect("an id");
        assert_eq!(case.submit(7, &[RangeRequest { range: PINNED, ..request("a", true) }]), []);
        assert_eq!(case.step(pinned_at(3, THREE)), []);
        let mut effects = case.step(failure);
        effects.retain(|effect| *effect != Effect::Unreachable(TWO));
        assert_eq!(carried_id(&effects), Some(TransactionId { is_resent: true, ..id }));
        let effects = case.carried(THREE, 2, vec![Outcome::Replied(Reply::ok())]);
        assert_eq!(effects[0], Effect::Answer { ticket: 1, place: 0, reply: Reply::ok().into() });
        assert_eq!(carried_id(&effects[1..]), None);
    }
}

#[test]
fn a_transaction_that_may_have_been_applied_is_never_refused() {
    let mut case = case();
    case.submit(7, &[exec(PINNED)]);
    case.step(pinned_at(3, THREE));
    case.step(Input::LinkDown(TWO));
    case.step(adopt(dictionary(4, None)));
    assert_eq!(error_codes(&case.carried(THREE, 2, vec![not_head()])), [""; 0]);
    assert_eq!(error_codes(&case.until(case.now + PARK)), ["UNCERTAIN"]);
}

#[test]
fn a_mesh_that_numbers_its_writes_does_not_use_once() {
    let mut case = Case::new(Some(TWO));
    case.step(pinned_at(2, TWO));
    let effects = case.submit(7, &[exec(PINNED)]);
    let [Effect::Carry { requests, .. }] = &effects[..] else { panic!("{effects:?}") };
    assert_eq!((requests[0].id.is_some(), &requests[0].operation), (true, &RangeOperation::Command));
}

#[test]
fn pipelined_transactions_and_those_of_the_sharded_database_are_not_resent() {
    let mut case = case();
    case.submit(7, &[exec(PINNED), exec(PINNED)]);
    case.submit(8, &[exec(RangeId(0))]);
    assert_eq!(error_codes(&case.step(Input::LinkDown(TWO))), ["UNCERTAIN"; 3]);
}
