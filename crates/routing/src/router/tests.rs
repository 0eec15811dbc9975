//! Unit tests of how the router holds, sends and refuses commands. `random` has the randomized test.

mod diversion;
mod locked;
mod order;
mod random;
mod raw;
mod resending;

use super::*;
use crate::large_transfers::LARGE_TRANSFER_BYTES;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_engine::commands::errors;
use keyval_messages::client::Reply;
use keyval_messages::election::Membership;
use keyval_messages::ownership::{
    Addresses, Cause, Chain, Member, MemberState, MeshSettings, NodeDescriptor, Replica, ReplicaState, Role,
};
use keyval_messages::request::BatchKind;
use keyval_messages::request::NotApplied;
use keyval_messages::request::RangeOperation;
use keyval_replication::exactly_once::{Attempt, WriteId};
use keyval_types::{Epoch, Generation, MeshId, RangeId, Term, Version};

const ME: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);
const INCARNATION: Incarnation = Incarnation(1);
const RANGES: u16 = 16;
const PARK: Duration = Duration::from_millis(1_500);

fn ms(ms: u64) -> Instant {
    Instant(ms * 1_000_000)
}

fn descriptor(id: NodeId) -> NodeDescriptor {
    let addresses = Addresses { cluster: format!("10.0.0.{}:7234", id.0), ..Addresses::default() };
    NodeDescriptor {
        id,
        incarnation: INCARNATION,
        name: format!("drone-{}", id.0),
        addresses,
        zone: String::new(),
        host: String::new(),
        weight: 100,
        role: Role::Drone,
        archives: false,
        shares: false,
    }
}

fn member(id: NodeId) -> Member {
    Member::new(id.0 as u16, descriptor(id), MemberState::Up)
}

fn chain(head: Option<NodeId>, changed: u64) -> Arc<Chain> {
    let holder = |node| Replica { node, incarnation: INCARNATION, state: ReplicaState::Serving };
    Arc::new(Chain {
        epoch: Epoch(changed),
        generation: Generation(1),
        changed: Version(changed),
        holders: head.map(holder).into_iter().collect(),
        former: Vec::new(),
        revived: None,
        begun: Epoch(0),
        cause: Cause::Founded,
    })
}

/// A dictionary in which all ranges have the same head.
fn dictionary(version: u64, head: Option<NodeId>) -> Dictionary {
    let settings = MeshSettings { ranges: RANGES, ..MeshSettings::default() };
    let roster = [ME, TWO, THREE].map(|id| (id, member(id))).into();
    let chains = (0..RANGES).map(|_| chain(head, version)).collect();
    Dictionary::from_parts(MeshId(7), Version(version), settings, roster, chains)
}

fn adopt(dictionary: Dictionary) -> Input {
    let published = Published {
        dictionary: Arc::new(dictionary),
        term: Term(1),
        commander: Some(ME),
        commanding: false,
        seats: Membership::default(),
    };
    Input::Adopt(Arc::new(Adoption { published: Arc::new(published), promises: BTreeMap::new() }))
}

fn request(key: &str, write: bool) -> RangeRequest {
    let name: &'static [u8] = if write { b"SET" } else { b"GET" };
    let words = vec![name.into(), key.as_bytes().to_vec().into()];
    RangeRequest::command(RangeId::of_key(key.as_bytes(), RANGES as usize), words.into(), write)
}

/// A write that gets no number: a pull for the range of this key.
fn unnumbered(key: &str) -> RangeRequest {
    RangeRequest { operation: RangeOperation::Pull(Default::default()), ..request(key, true) }
}

/// A `SET` with a value of this size.
fn set_of(bytes: usize) -> RangeRequest {
    RangeRequest { words: vec!["SET".into(), "a".into(), vec![0; bytes].into()].into(), ..request("a", true) }
}

struct Case {
    router: Router,
    now: Instant,
    ticket: u64,
}

impl Case {
    fn new(head: Option<NodeId>) -> Self {
        let config = Config { me: ME, incarnation: INCARNATION, park: PARK };
        let mut case = Self { router: Router::new(config), now: ms(1_000), ticket: 0 };
        case.step(adopt(dictionary(1, head)));
        case
    }

    fn step(&mut self, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.router.step(Now { instant: self.now, wall_ms: 0 }, input, &mut effects);
        effects
    }

    fn submit(&mut self, session: u64, requests: &[RangeRequest]) -> Vec<Effect> {
        self.submit_at(session, requests, true)
    }

    fn submit_at(&mut self, session: u64, requests: &[RangeRequest], is_from_client_port: bool) -> Vec<Effect> {
        self.ticket += 1;
        self.step(Input::Submit {
            ticket: self.ticket,
            session,
            requests: requests.to_vec(),
            is_from_client_port,
            reads_here: true,
        })
    }

    fn carried(&mut self, peer: NodeId, id: u64, outcomes: Vec<Outcome>) -> Vec<Effect> {
        self.step(Input::Carried { peer, id, from: 0, outcomes })
    }

    fn until(&mut self, end: Instant) -> Vec<Effect> {
        let mut seen = Vec::new();
        while let Some(at) = self.router.deadline().filter(|at| *at <= end) {
            self.now = at.max(self.now);
            seen.extend(self.step(Input::Timer));
            assert!(
                self.router.deadline().is_none_or(|next| next > self.now),
                "the timer did not advance the deadline"
            );
        }
        self.now = end;
        seen
    }
}

fn ok() -> Outcome {
    Outcome::Replied(Reply::ok())
}

fn not_head() -> Outcome {
    Outcome::NotApplied(NotApplied::NotHead(Epoch(1)))
}

/// The batch id, the command's index and the first word of the text of each reply in `effects`.
fn answers(effects: &[Effect]) -> Vec<(u64, u32, String)> {
    let answer = |effect: &Effect| match effect {
        Effect::Answer { ticket, place, reply } => Some((*ticket, *place, text(reply).split(' ').next()?.to_owned())),
        _ => None,
    };
    effects.iter().filter_map(answer).collect()
}

fn text(response: &Response) -> &str {
    match response {
        Response::Reply(Reply::Simple(text) | Reply::Error(text)) => text,
        Response::Rejected(rejection) => rejection.text(),
        other => panic!("{other:?}"),
    }
}

fn first_reply(effects: &[Effect]) -> String {
    let answer = |effect: &Effect| match effect {
        Effect::Answer { reply, .. } => Some(text(reply).to_owned()),
        _ => None,
    };
    effects.iter().find_map(answer).expect("an answer")
}

/// The destination (`None` for this node), the id and the number of commands of each sent message.
fn sent(effects: &[Effect]) -> Vec<(Option<NodeId>, u64, usize)> {
    let sent = |effect: &Effect| match effect {
        Effect::Local { ticket, requests } => Some((None, *ticket, requests.len())),
        Effect::Carry { to, id, requests } => Some((Some(*to), *id, requests.len())),
        _ => None,
    };
    effects.iter().filter_map(sent).collect()
}

/// The id of each command that `effects` send, if it has one.
fn ids(effects: &[Effect]) -> Vec<Option<WriteId>> {
    let requests = effects.iter().flat_map(|effect| match effect {
        Effect::Local { requests, .. } | Effect::Carry { requests, .. } => requests.as_slice(),
        _ => &[],
    });
    requests.map(|request| request.id).collect()
}

/// The id under which a session hands over a command whose reply it has lost.
fn lost_id(number: u64) -> WriteId {
    let (sender, attempt) = (Sender::sessions(ME, INCARNATION, 0), Attempt::InDoubt(Generation(1)));
    WriteId { sender, number, low_water: 3, version: Version(0), attempt }
}

fn lost(number: u64, request: RangeRequest) -> RangeRequest {
    RangeRequest { id: Some(lost_id(number)), ..request }
}

// Tests of where commands are sent.

#[test]
fn commands_for_this_node_leave_as_one_batch_and_are_answered_by_index() {
    let mut case = Case::new(Some(ME));
    let effects = case.submit(1, &[request("a", true), request("b", false), request("c", true)]);
    let [(None, id, 3)] = sent(&effects)[..] else { panic!("{effects:?}") };
    assert_eq!(effects.len(), 1);
    let first = case.step(Input::Outcomes { ticket: id, from: 1, outcomes: vec![ok(), ok()] });
    assert_eq!(answers(&first), [(1, 1, "OK".into()), (1, 2, "OK".into())]);
    let last = case.step(Input::Outcomes { ticket: id, from: 0, outcomes: vec![ok()] });
    assert_eq!(answers(&last), [(1, 0, "OK".into())]);
    assert!(case.router.batches.is_empty() && case.router.sent.is_empty(), "nothing is kept");
    assert_eq!(case.router.deadline(), None);
}

#[test]
fn the_commands_of_every_port_are_forwarded() {
    let mut case = Case::new(Some(TWO));
    let effects = case.submit(1, &[request("foo", true), request("bar", false)]);
    assert_eq!(sent(&effects), [(Some(TWO), 1, 2)]);
    let effects = case.submit_at(2, &[request("foo", true)], false);
    assert_eq!(sent(&effects), [(Some(TWO), 2, 1)]);
}

#[test]
fn a_long_batch_is_forwarded_in_parts() {
    let mut case = Case::new(Some(TWO));
    let in_range = |range: u16| RangeRequest { to: RangeId(range).into(), ..request("k", true) };
    let many: Vec<RangeRequest> = (0..1_200).map(|place| in_range(place / 128)).collect();
    let parts: Vec<usize> = sent(&case.submit(1, &many)).iter().map(|(_, _, count)| *count).collect();
    assert_eq!(parts, [512, 512, 176]);
    let large = |range| RangeRequest { to: RangeId(range).into(), ..set_of(700_000) };
    let parts: Vec<usize> = sent(&case.submit(2, &[large(1), large(2)])).iter().map(|part| part.2).collect();
    assert_eq!(parts, [1, 1]);
}

#[test]
fn an_earlier_incarnation_of_this_node_heads_nothing() {
    let mut case = Case::new(Some(ME));
    case.router.config.incarnation = Incarnation(2);
    let effects = case.submit(1, &[request("a", true)]);
    assert_eq!(effects, []);
    assert!(first_reply(&case.until(ms(2_500))).starts_with("CLUSTERDOWN no node serves slots "));
}

// Tests of holding (parking) commands while their range has no reachable head.

#[test]
fn commands_are_parked_while_there_is_no_head_and_resumed_in_order() {
    let mut case = Case::new(None);
    assert_eq!(case.submit(1, &[request("a", true), request("b", true)]), []);
    assert_eq!(case.submit(2, &[request("a", false)]), []);
    case.now = ms(2_000);
    let effects = case.step(adopt(dictionary(2, Some(TWO))));
    let Some(Effect::Carry { to: TWO, requests, .. }) = effects.first() else { panic!("{effects:?}") };
    let a = request("a", true).range();
    let of_a: Vec<bool> = requests.iter().filter(|request| request.range() == a).map(|request| request.write).collect();
    assert_eq!((requests.len(), of_a), (3, vec![true, false]), "one message, in order");
}

#[test]
fn a_command_parked_for_too_long_is_refused_as_not_applied() {
    let mut case = Case::new(None);
    case.submit(1, &[request("a", true)]);
    assert_eq!(case.until(ms(2_499)), []);
    let refused = first_reply(&case.until(ms(2_500)));
    assert!(refused.starts_with("CLUSTERDOWN") && refused.ends_with("nothing was applied"), "{refused}");

    let mut case = Case::new(Some(TWO));
    let [(_, id, _)] = sent(&case.submit(1, &[request("a", true)]))[..] else { panic!() };
    case.now = ms(2_450);
    case.carried(TWO, id, vec![not_head()]);
    let refused: Vec<_> = case.until(ms(2_454)).into_iter().collect();
    assert_eq!(refused, []);
    let [(_, id, _)] = sent(&case.until(ms(2_455)))[..] else { panic!("tried again after a pause") };
    case.now = ms(2_501);
    let refused = first_reply(&case.carried(TWO, id, vec![Outcome::NotApplied(NotApplied::Held)]));
    assert!(refused.starts_with("TRYAGAIN slots ") && refused.contains("could not be served"), "{refused}");
}

#[test]
fn a_write_refused_by_the_old_head_is_sent_to_the_new_one() {
    let mut case = Case::new(Some(TWO));
    let [(_, id, _)] = sent(&case.submit(1, &[unnumbered("a")]))[..] else { panic!() };
    assert_eq!(sent(&case.step(adopt(dictionary(2, Some(THREE))))), [], "a write is waited for");
    let [(Some(THREE), next, 1)] = sent(&case.carried(TWO, id, vec![not_head()]))[..] else { panic!() };
    assert_eq!(answers(&case.carried(THREE, next, vec![ok()])), [(1, 0, "OK".into())]);
}

#[test]
fn a_read_follows_its_head_at_once_and_the_late_answer_is_ignored() {
    let mut case = Case::new(Some(TWO));
    let [(_, id, _)] = sent(&case.submit(1, &[request("a", false)]))[..] else { panic!() };
    let [(Some(THREE), next, 1)] = sent(&case.step(adopt(dictionary(2, Some(THREE)))))[..] else { panic!() };
    assert_eq!(case.carried(TWO, id, vec![ok()]), []);
    assert_eq!(answers(&case.carried(THREE, next, vec![ok()])).len(), 1);
}

#[test]
fn parked_commands_are_bounded_in_number_and_size() {
    let mut case = Case::new(None);
    let large = set_of(MAX_PARKED_BYTES / 8 * 5);
    assert_eq!(case.submit(1, std::slice::from_ref(&large)), []);
    assert!(first_reply(&case.submit(1, &[large])).starts_with("TRYAGAIN too many commands"));
    let small: Vec<RangeRequest> = (0..MAX_PARKED).map(|_| request("b", true)).collect();
    assert_eq!(answers(&case.submit(2, &small)).len(), 1);
    case.until(ms(10_000));
    assert_eq!((case.router.parked_bytes, case.router.parked.len(), case.router.parked_queues.len()), (0, 0, 0));
}

// Tests of broken links and unreachable nodes.

#[test]
fn a_broken_link_makes_unnumbered_writes_uncertain_and_sends_reads_again() {
    let mut case = Case::new(Some(TWO));
    case.submit(1, &[unnumbered("a"), request("b", false)]);
    let effects = case.step(Input::LinkDown(TWO));
    assert_eq!(answers(&effects), [(1, 0, "UNCERTAIN".into())]);
    assert!(effects.contains(&Effect::Unreachable(TWO)));
    assert_eq!(sent(&case.step(Input::LinkUp(TWO))), [(Some(TWO), 2, 1)]);
}

#[test]
fn an_unsent_batch_is_retried_with_backoff() {
    let mut case = Case::new(Some(TWO));
    let mut effects = case.submit(1, &[request("a", true)]);
    let (mut tries, mut reported) = (0, 0);
    while let [(Some(TWO), id, 1)] = sent(&effects)[..] {
        tries += 1;
        let refused = case.step(Input::NotSent { peer: TWO, id });
        reported += refused.iter().filter(|effect| **effect == Effect::Unreachable(TWO)).count();
        assert_eq!(answers(&refused), []);
        effects = case.until(case.router.deadline().expect("it is parked"));
    }
    assert!(first_reply(&effects).starts_with("TRYAGAIN") && case.now == ms(2_500), "{effects:?}");
    assert!((10..40).contains(&tries) && reported <= 16, "{tries} tries, reported {reported} times");
}

#[test]
fn a_sent_batch_without_a_reply_times_out() {
    let mut case = Case::new(Some(TWO));
    case.submit(1, &[request("a", true), request("b", false)]);
    assert_eq!(case.until(ms(3_499)), []);
    let effects = case.until(ms(3_500));
    assert_eq!(answers(&effects), [(1, 0, "UNCERTAIN".into()), (1, 1, "TRYAGAIN".into())]);
    assert!(effects.contains(&Effect::Unreachable(TWO)));
}

#[test]
fn a_dead_incarnation_is_not_waited_for() {
    let mut case = Case::new(Some(TWO));
    case.submit(1, &[unnumbered("a"), request("b", false)]);
    let mut next = dictionary(2, Some(THREE));
    next.roster.get_mut(&TWO).expect("two").dead = Some(INCARNATION);
    let effects = case.step(adopt(next));
    assert_eq!(answers(&effects), [(1, 0, "UNCERTAIN".into())]);
    assert_eq!(sent(&effects), [(Some(THREE), 2, 1)]);
}

#[test]
fn an_unnumbered_write_to_a_suspected_head_is_uncertain_as_soon_as_the_head_is_replaced() {
    for (head, standing, expected) in [
        (THREE, MemberState::Suspect, &["UNCERTAIN"][..]),
        (TWO, MemberState::Suspect, &[]),
        (THREE, MemberState::Up, &[]),
    ] {
        let mut case = Case::new(Some(TWO));
        case.submit(1, &[unnumbered("a")]);
        let mut next = dictionary(2, Some(head));
        next.roster.get_mut(&TWO).expect("on the roster").standing = standing;
        let effects = case.step(adopt(next));
        assert_eq!(error_codes(&effects), expected);
        assert_eq!(sent(&effects), [], "a write is never sent twice");
    }
}

// Tests that a session's commands keep their order.

#[test]
fn a_session_keeps_its_order_without_blocking_other_sessions() {
    let mut case = Case::new(Some(TWO));
    case.submit(1, &[unnumbered("a")]);
    case.step(adopt(dictionary(2, Some(THREE))));
    assert_eq!(sent(&case.submit(1, &[unnumbered("a")])), [], "its first write is still at two");
    assert_eq!(sent(&case.submit(2, &[unnumbered("a")])), [(Some(THREE), 2, 1)]);
    let effects = case.carried(TWO, 1, vec![ok()]);
    assert_eq!(sent(&effects), [(Some(THREE), 3, 1)]);
}

/// A command must wait for the previous message's reply: a busy head could refuse the first message and apply the second, out of
/// order.
#[test]
fn a_command_that_does_not_fit_in_its_predecessor_s_message_waits_and_is_not_refused() {
    let mut case = Case::new(Some(TWO));
    let effects = case.submit(1, &[set_of(MAX_PARKED_BYTES), request("a", false), request("b", false)]);
    let [(_, large, 1), (_, _, 1)] = sent(&effects)[..] else { panic!("another range goes on: {:?}", sent(&effects)) };
    assert_eq!(case.carried(TWO, large, vec![Outcome::NotApplied(NotApplied::Busy)]), []);
    let [(_, large, 1)] = sent(&case.until(ms(1_010)))[..] else { panic!("it is asked again, alone") };
    let effects = case.carried(TWO, large, vec![ok()]);
    assert_eq!(answers(&effects), [(1, 0, "OK".into())]);
    let [(_, read, 1)] = sent(&effects)[..] else { panic!("{effects:?}") };
    assert_eq!(answers(&case.carried(TWO, read, vec![ok()])), [(1, 1, "OK".into())]);
}

#[test]
fn an_unapplied_command_is_refused_once_a_later_one_was_applied() {
    let mut case = Case::new(Some(TWO));
    let [(_, id, 2)] = sent(&case.submit(1, &[request("a", true), request("a", true)]))[..] else { panic!() };
    let effects = case.step(Input::Carried { peer: TWO, id, from: 0, outcomes: vec![not_head()] });
    assert_eq!(effects, []);
    assert_eq!(sent(&case.until(ms(1_200))), [], "the second is still at two");
    assert_eq!(sent(&case.submit(1, &[request("a", true)])), [], "a third would keep the first waiting");
    let effects = case.step(Input::Carried { peer: TWO, id, from: 1, outcomes: vec![ok()] });
    assert_eq!(answers(&effects), [(1, 0, "TRYAGAIN".into()), (1, 1, "OK".into())]);
    assert_eq!(sent(&effects), [(Some(TWO), 2, 1)]);
}

fn busy(node: NodeId, until: Instant) -> Input {
    let mut transfers = LargeTransfers::default();
    transfers.extend(Instant(0), node, until);
    Input::LargeTransfers(Arc::new(transfers))
}

fn error_codes(effects: &[Effect]) -> Vec<&str> {
    let codes = effects.iter().filter_map(|effect| match effect {
        Effect::Answer { reply: reply @ (Response::Reply(Reply::Error(_)) | Response::Rejected(_)), .. } => {
            text(reply).split(' ').next()
        }
        _ => None,
    });
    codes.collect()
}

#[test]
fn a_write_that_has_waited_for_the_mesh_to_spread_is_sent_again_after_the_split() {
    let packed = dictionary(1, Some(TWO));
    for is_spreading in [true, false] {
        let mut case = Case::new(None);
        case.step(adopt(if is_spreading { packed.clone().founded_spreading_urgently() } else { packed.clone() }));
        let [(_, id, 1)] = sent(&case.submit(1, &[request("a", true)]))[..] else { panic!() };
        case.step(busy(TWO, ms(41_000)));
        assert_eq!(case.until(ms(40_000)), []);
        let mut effects = case.carried(TWO, id, vec![not_head()]);
        effects.extend(case.until(ms(40_500)));
        assert_eq!(sent(&effects).len(), usize::from(is_spreading));
        assert_eq!(error_codes(&effects).is_empty(), is_spreading);
    }
}

#[test]
fn a_write_that_is_returned_behind_a_large_value_is_sent_again() {
    for outcome in [not_head(), Outcome::NotApplied(NotApplied::Held)] {
        let mut case = Case::new(Some(TWO));
        let [(_, id, 1)] = sent(&case.submit(1, &[request("a", true)]))[..] else { panic!() };
        case.step(busy(TWO, ms(11_000)));
        assert_eq!(case.until(ms(10_000)), []);
        let mut effects = case.carried(TWO, id, vec![outcome]);
        effects.extend(case.until(ms(10_500)));
        assert_eq!((sent(&effects).len(), error_codes(&effects)), (1, vec![]));
    }
}

#[test]
fn commands_wait_for_a_large_transfer_until_its_progress_stops() {
    let mut case = Case::new(Some(TWO));
    // The second command is held until the first, a large write, is answered.
    case.submit(1, &[set_of(LARGE_TRANSFER_BYTES), request("a", true)]);
    for second in 2..20 {
        case.step(busy(TWO, ms(second * 1_000 + 500)));
        assert_eq!(case.until(ms(second * 1_000)), []);
    }
    assert_eq!(error_codes(&case.until(ms(19_600))), ["TRYAGAIN", "UNCERTAIN"]);
}

#[test]
fn a_large_transfer_extends_no_deadline_of_another_chain_or_of_a_suspected_head() {
    for (busy_node, standing) in [(THREE, MemberState::Up), (TWO, MemberState::Suspect)] {
        let mut case = Case::new(Some(TWO));
        case.submit(1, &[request("a", true)]);
        let mut next = dictionary(2, Some(TWO));
        next.roster.get_mut(&TWO).expect("on the roster").standing = standing;
        case.step(adopt(next));
        case.step(busy(busy_node, ms(60_000)));
        assert_eq!(error_codes(&case.until(ms(1_000) + PARK + GRACE)), ["UNCERTAIN"]);
    }
}

#[test]
fn a_command_waits_for_its_pinned_range_and_is_forwarded_from_the_cluster_port() {
    let (mut case, range) = (Case::new(Some(ME)), RangeId(RANGES));
    let write = [RangeRequest { to: range.into(), ..request("a", true) }];
    assert_eq!(case.submit_at(1, &write, false), [Effect::CreateRange(range)]);
    assert_eq!(case.submit_at(2, &write, false), []);
    let repeated = case.until(case.now + PARK / 2);
    assert!(repeated.len() > 1 && repeated.iter().all(|effect| *effect == Effect::CreateRange(range)), "{repeated:?}");
    let mut created = dictionary(2, Some(ME));
    created.chains.push(chain(Some(TWO), 2));
    let effects = case.step(adopt(created));
    assert!(matches!(&effects[..], [Effect::Carry { to: TWO, requests, .. }] if requests.len() == 2), "{effects:?}");
}

#[test]
fn withdrawn_commands_are_refused_instead_of_sent_to_the_next_head() {
    let mut case = Case::new(Some(TWO));
    case.submit(7, &[request("a", true)]);
    case.step(adopt(dictionary(2, None)));
    case.submit(7, &[request("b", true)]);
    case.submit(8, &[request("b", true)]);
    assert_eq!(answers(&case.step(Input::Withdraw(7))), [(2, 0, "CLUSTERDOWN".into())]);
    assert_eq!(answers(&case.carried(TWO, 1, vec![not_head()])), [(1, 0, "CLUSTERDOWN".into())]);
    let effects = case.step(adopt(dictionary(3, Some(THREE))));
    assert!(
        matches!(&effects[..], [Effect::Carry { requests, .. }] if requests.len() == 1 && requests[0].session == 8)
    );
}

#[test]
fn a_blocked_client_may_be_held_for_longer_than_other_commands() {
    use keyval_messages::request::{BlockingStep, WaiterId};

    let mut case = Case::new(Some(TWO));
    let waiter = WaiterId { incarnation: INCARNATION, client: 1, first_attempt: 0 };
    let hold = Duration::from_secs(30);
    let start = case.now;
    case.submit(1, &[RangeRequest::blocking(RangeId(0), waiter, BlockingStep::Await(hold))]);
    case.submit(2, &[request("a", true)]);
    let answered = |effects: Vec<Effect>| answers(&effects).into_iter().map(|(ticket, ..)| ticket).collect::<Vec<_>>();
    assert_eq!(answered(case.until(start + PARK + GRACE)), [2]);
    assert!(case.until(start + hold).is_empty());
    assert_eq!(answered(case.until(start + hold + GRACE)), [1]);
}
