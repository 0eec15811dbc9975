//! Tests that numbered commands are resent when their outcome is unknown.

use keyval_messages::request::{BlockingStep, RangeOperation, WaiterId};

use super::*;
use crate::router::resending::is_head_lost;

const IN_DOUBT: Attempt = Attempt::InDoubt(Generation(1));

fn attempts(effects: &[Effect]) -> Vec<Option<Attempt>> {
    ids(effects).into_iter().map(|id| id.map(|id| id.attempt)).collect()
}

fn only_id(effects: &[Effect]) -> WriteId {
    let [Some(id)] = ids(effects)[..] else { panic!("{effects:?}") };
    id
}

#[test]
fn writes_and_the_reads_ahead_of_them_are_numbered() {
    for head in [ME, TWO] {
        let batch = [request("a", false), request("b", false), request("a", true), request("a", false)];
        let effects = Case::new(Some(head)).submit(1, &batch);
        assert_eq!(attempts(&effects), [Some(Attempt::First), None, Some(Attempt::First), None]);
    }
}

#[test]
fn nothing_is_numbered_on_one_node() {
    let (mut case, mut alone) = (Case::new(Some(ME)), dictionary(2, Some(ME)));
    alone.roster.retain(|node, _| *node == ME);
    case.step(adopt(alone));
    assert_eq!(ids(&case.submit(1, &[request("a", true)])), [None]);
}

fn prepare() -> RangeRequest {
    RangeRequest { operation: RangeOperation::Batch(BatchKind::Prepare, Vec::new().into()), ..request("a", true) }
}

#[test]
fn the_loss_of_a_prepare_is_reported_once_and_its_reply_is_recalled() {
    let mut case = Case::new(Some(TWO));
    let first = only_id(&case.submit(1, &[prepare()]));
    for reports in [1, 0] {
        assert_eq!(answers(&case.step(Input::LinkDown(TWO))), []);
        assert_eq!(case.router.take_coordinator_work().lost_prepares.len(), reports);
        let recall = only_id(&case.until(case.now + PARK / 4));
        assert_eq!((recall.number, recall.attempt), (first.number, IN_DOUBT));
    }
}

#[test]
fn a_prepare_waits_for_the_reply_of_its_old_head() {
    let mut case = Case::new(Some(TWO));
    case.submit(1, &[prepare()]);
    assert_eq!(sent(&case.step(adopt(dictionary(2, Some(THREE))))), []);
    assert_eq!(first_reply(&case.carried(TWO, 1, vec![ok()])), "OK");
}

#[test]
fn internal_requests_are_not_numbered() {
    let internal = RangeRequest { operation: RangeOperation::Participant("x".into()), ..request("a", true) };
    assert_eq!(ids(&Case::new(Some(TWO)).submit(1, &[internal])), [None]);
}

#[test]
fn an_attempt_of_a_blocking_command_is_numbered() {
    let waiter = WaiterId { incarnation: INCARNATION, client: 1, first_attempt: 0 };
    let attempt =
        RangeRequest { operation: RangeOperation::Blocking(waiter, BlockingStep::Attempt(0)), ..request("a", true) };
    assert!(ids(&Case::new(Some(TWO)).submit(1, &[attempt]))[0].is_some());
}

#[test]
fn a_withdrawn_write_in_doubt_is_sent_again() {
    let mut case = Case::new(None);
    case.submit(1, &[lost(5, request("a", true)), request("a", true)]);
    assert_eq!(answers(&case.step(Input::Withdraw(1))), [(1, 1, "CLUSTERDOWN".into())]);
    assert_eq!(sent(&case.step(adopt(dictionary(2, Some(TWO))))), [(Some(TWO), 1, 1)]);
}

#[test]
fn a_write_that_precedes_the_first_dictionary_is_numbered_by_its_worker() {
    let mut case = Case::new(None);
    case.router = Router::of_worker(case.router.config, 3);
    assert_eq!(case.submit(1, &[request("a", true)]), []);
    assert_eq!(only_id(&case.step(adopt(dictionary(1, Some(TWO))))).sender, Sender::router(ME, INCARNATION, 3));
}

#[test]
fn a_refused_write_is_repeated_under_its_number() {
    let mut case = Case::new(Some(TWO));
    let first = only_id(&case.submit(1, &[request("a", true)]));
    assert_eq!(case.carried(TWO, 1, vec![not_head()]), []);
    let second = only_id(&case.step(adopt(dictionary(2, Some(THREE)))));
    assert_eq!(second, WriteId { version: Version(2), attempt: Attempt::Repeat, ..first });
}

#[test]
fn the_low_water_mark_passes_a_write_only_when_it_is_answered() {
    let mut case = Case::new(Some(TWO));
    let first = only_id(&case.submit(1, &[request("a", true)]));
    assert!(only_id(&case.submit(2, &[request("a", true)])).low_water <= first.number);
    case.carried(TWO, 1, vec![ok()]);
    assert!(only_id(&case.submit(3, &[request("a", true)])).low_water > first.number);
}

#[test]
fn a_pipeline_on_one_key_comes_through_a_failover_without_an_error() {
    let outcomes = vec![Outcome::Uncertain, not_head(), Outcome::Uncertain, not_head()];
    let stepped_down = Input::Carried { peer: TWO, id: 1, from: 0, outcomes };
    // After the timer, the head is frozen and has not replied at all.
    for (failure, read) in [(Input::LinkDown(TWO), IN_DOUBT), (Input::Timer, IN_DOUBT), (stepped_down, Attempt::Repeat)]
    {
        let mut case = Case::new(Some(TWO));
        let first = ids(&case.submit(1, &[true, false, true, false].map(|write| request("a", write))));
        assert_eq!(answers(&case.step(failure)), []);
        let effects = case.step(adopt(dictionary(2, Some(THREE))));
        assert_eq!((answers(&effects), sent(&effects)), (vec![], vec![(Some(THREE), 2, 4)]));
        assert_eq!(attempts(&effects), [Some(IN_DOUBT), Some(read), Some(IN_DOUBT), None]);
        let numbers = |ids: Vec<Option<WriteId>>| ids.into_iter().flatten().map(|id| id.number).collect::<Vec<_>>();
        assert_eq!(numbers(ids(&effects)), numbers(first));
        assert_eq!(case.carried(TWO, 1, vec![ok(); 4]), []);
        assert_eq!(answers(&case.carried(THREE, 2, vec![ok(); 4])), [0, 1, 2, 3].map(|it| (1, it, "OK".to_owned())));
    }
}

#[test]
fn a_write_follows_its_range_although_the_rest_of_its_message_stays() {
    let mut case = Case::new(Some(TWO));
    case.submit(1, &[request("a", true), request("b", true)]);
    let mut next = dictionary(2, Some(TWO));
    next.chains[usize::from(request("a", true).range().0)] = chain(Some(THREE), 2);
    assert_eq!(sent(&case.step(adopt(next))), [(Some(THREE), 2, 1)]);
    assert_eq!(answers(&case.carried(TWO, 1, vec![ok(), ok()])), [(1, 1, "OK".into())]);
}

#[test]
fn a_write_in_doubt_survives_the_reply_to_a_later_command() {
    let mut case = Case::new(Some(TWO));
    case.submit(1, &[request("a", true), request("{a}other", false)]);
    let mut effects = case.carried(TWO, 1, vec![Outcome::Uncertain, ok()]);
    assert_eq!(answers(&effects), [(1, 1, "OK".into())]);
    effects.extend(case.until(ms(1_100)));
    assert_eq!(attempts(&effects), [Some(IN_DOUBT)]);
}

#[test]
fn a_numbered_command_does_not_join_a_message_with_an_unnumbered_read_of_its_queue() {
    let mut case = Case::new(None);
    case.submit(1, &[request("a", false)]);
    case.submit(1, &[request("a", false), request("a", true)]);
    assert_eq!(attempts(&case.step(adopt(dictionary(2, Some(TWO))))), [None]);
    assert_eq!(attempts(&case.carried(TWO, 1, vec![ok()])), [Some(Attempt::First); 2]);
}

#[test]
fn without_a_head_in_time_a_write_gets_the_error_of_its_loss_and_a_read_is_refused() {
    let mut case = Case::new(Some(TWO));
    case.submit(1, &[request("a", false), request("a", true)]);
    case.step(Input::LinkDown(TWO));
    case.step(adopt(dictionary(2, None)));
    assert_eq!(case.until(ms(2_499)), []);
    let effects = case.until(ms(2_500));
    assert_eq!(error_codes(&effects), ["CLUSTERDOWN", "UNCERTAIN"]);
    assert!(first_reply(&effects[1..]).starts_with("UNCERTAIN the link to drone-2 broke"));
}

#[test]
fn a_write_in_doubt_is_never_answered_as_not_applied() {
    let carried = |outcomes| Input::Carried { peer: TWO, id: 1, from: 0, outcomes };
    let endings =
        [vec![carried(vec![not_head(), ok()])], vec![carried(vec![Outcome::Replied(errors::try_again()), ok()])]];
    for inputs in endings {
        let mut case = Case::new(Some(TWO));
        case.submit(1, &[lost(5, request("a", true)), request("a", false)]);
        let effects: Vec<_> = inputs.into_iter().flat_map(|input| case.step(input)).collect();
        assert_eq!(error_codes(&effects), ["UNCERTAIN"]);
    }
}

#[test]
fn a_write_in_doubt_is_parked_beyond_the_limits() {
    let mut case = Case::new(None);
    case.submit(1, &[set_of(MAX_PARKED_BYTES)]);
    assert_eq!(case.submit(2, &[lost(5, request("a", true))]), []);
}

#[test]
fn the_cluster_port_forwards_a_batch_once_one_of_its_writes_is_in_doubt() {
    let mut case = Case::new(Some(ME));
    case.submit_at(1, &[request("a", true), request("a", true)], false);
    assert_eq!(case.step(adopt(dictionary(2, Some(TWO)))), [], "a local store is sure to reply");
    let effects = case.step(Input::Outcomes { ticket: 1, from: 0, outcomes: vec![Outcome::Uncertain, not_head()] });
    assert_eq!((answers(&effects), sent(&effects)), (vec![], vec![(Some(TWO), 2, 2)]));
}

#[test]
fn a_command_that_a_session_has_lost_keeps_its_id_and_is_forwarded() {
    let mut case = Case::new(Some(TWO));
    let effects = case.submit_at(1, &[lost(5, request("a", true)), request("a", false)], false);
    assert_eq!(ids(&effects), [Some(WriteId { version: Version(1), ..lost_id(5) }), None]);
}

#[test]
fn only_a_new_read_goes_to_a_local_replica() {
    let (mut case, mut next) = (Case::new(Some(TWO)), dictionary(2, Some(TWO)));
    next.settings.read_any = Some(Version(2));
    for chain in &mut next.chains {
        Arc::make_mut(chain).holders.push(Replica { node: ME, incarnation: INCARNATION, state: ReplicaState::Serving });
    }
    case.step(adopt(next));
    assert_eq!(sent(&case.submit(1, &[request("a", false), request("a", true)])), [(None, 1, 1)]);
    assert_eq!(sent(&case.submit(2, &[lost(5, request("a", false))])), [(Some(TWO), 2, 1)]);
}

#[test]
fn a_head_is_lost_if_it_is_dead_or_is_suspected_and_replaced_in_all_ranges() {
    let mut known = dictionary(2, Some(TWO));
    known.chains[0] = chain(Some(THREE), 2);
    let is_lost = |known: &Dictionary, ranges: u16| is_head_lost(known, (TWO, INCARNATION), (0..ranges).map(RangeId));
    assert!(!is_lost(&known, 1));
    known.roster.get_mut(&TWO).expect("on the roster").standing = MemberState::Suspect;
    assert!(is_lost(&known, 1) && !is_lost(&known, 2));
    known.roster.get_mut(&TWO).expect("on the roster").dead = Some(INCARNATION);
    assert!(is_lost(&known, 2));
}

#[test]
fn a_session_waits_for_its_resent_write_without_blocking_other_sessions() {
    let mut case = Case::new(Some(TWO));
    case.submit(1, &[request("a", true)]);
    assert_eq!(sent(&case.step(adopt(dictionary(2, Some(THREE))))), [(Some(THREE), 2, 1)]);
    assert_eq!(sent(&case.submit(1, &[request("a", true)])), [], "its first write has no reply yet");
    assert_eq!(sent(&case.submit(2, &[request("a", true)])), [(Some(THREE), 3, 1)]);
    assert_eq!(sent(&case.carried(TWO, 1, vec![ok()])), [], "the old head's reply counts for nothing");
    assert_eq!(sent(&case.carried(THREE, 2, vec![ok()])), [(Some(THREE), 4, 1)]);
}

#[test]
fn the_unsent_commands_of_a_batch_are_refused_behind_a_write_that_stays_in_doubt() {
    let mut case = Case::new(Some(TWO));
    case.submit(1, &[set_of(MAX_MESSAGE_BYTES), request("a", true), request("a", false)]);
    let effects = case.until(ms(10_000));
    let mut replies = answers(&effects);
    replies.sort();
    assert_eq!(replies, [(1, 0, "UNCERTAIN".into()), (1, 1, "TRYAGAIN".into()), (1, 2, "TRYAGAIN".into())]);
    assert!(sent(&effects).iter().all(|(_, _, commands)| *commands == 1), "{:?}", sent(&effects));
}
