//! The locks of cross-range transactions at the head: who waits, for how long, and at what cost. C coordinates the transactions.

use keyval_engine::commands::cross_range::batch::{Action, Verdict};
use keyval_engine::commands::cross_range::{ParticipantReply, ParticipantRequest, RangeStep};
use keyval_messages::cross_range::{AttemptId, LockToken};
use keyval_messages::ownership::MemberState;
use keyval_messages::request::RangeOperation;
use keyval_wire::codec;

use super::commit_requests::{prepare_request, resolve_request};
use super::shards::commands::{for_shard, key_in, shard_mesh};
use super::*;

const LOCKED: Outcome = Outcome::NotApplied(NotApplied::Locked);
const HALF_PARK_MS: u64 = PARK.as_millis() as u64 / 2;

fn mesh() -> TestMesh {
    TestMesh::chain_of(&[A, B], 3, 2)
}

/// A key of range [`R`].
fn key(name: impl std::fmt::Display) -> String {
    let tag = (0..).map(|tag: u32| tag.to_string()).find(|tag| RangeId::of_key(tag.as_bytes(), 16) == R);
    format!("{{{}}}{name}", tag.expect("a tag"))
}

fn set(name: impl std::fmt::Display) -> String {
    format!("SET {} v", key(name))
}

/// The attempt of the transaction with this age. The lower one is older.
fn attempt(age: u64) -> AttemptId {
    AttemptId { node: C, incarnation: Incarnation(1), worker: 0, serial: age }
}

impl TestMesh {
    fn submit_as(&mut self, session: u64, requests: Vec<RangeRequest>) -> u64 {
        let ticket = self.tickets;
        self.tickets += requests.len() as u64;
        let requests = requests.into_iter().map(|request| RangeRequest { session, ..request }).collect();
        let head = self.chain().head().expect("a head").node;
        self.step(head, Input::Batch { ticket, from: C, requests });
        self.deliver();
        ticket
    }

    /// Sends a coordinator's request in a session of its own.
    fn coordinate(&mut self, message: ParticipantRequest) -> u64 {
        let operation = RangeOperation::Participant(codec::encode(&message).into());
        self.submit_alone(RangeRequest::without_command(R, operation, false))
    }

    fn submit_alone(&mut self, request: RangeRequest) -> u64 {
        self.submit_as(1 << 32 | self.tickets, vec![request])
    }

    fn resolve(&mut self, action: Action, age: u64) -> u64 {
        self.submit_alone(resolve_request(action, attempt(age)))
    }

    fn run_step(&mut self, age: u64, token: Option<LockToken>, line: &str) -> u64 {
        let arguments = request(line).words.iter().cloned().collect();
        let steps = vec![RangeStep::Command { arguments, needs_memory: false, is_scripted: false }];
        self.coordinate(ParticipantRequest::Run {
            id: attempt(age),
            priority: age,
            token,
            steps,
            plan: None,
            groups: 0,
        })
    }

    fn participant_reply(&self, ticket: u64) -> ParticipantReply {
        match self.outcome(ticket) {
            Some(Outcome::Replied(Reply::Bulk(payload))) => codec::decode(payload).expect("a reply"),
            other => panic!("no reply: {other:?}"),
        }
    }

    fn lock_token(&self, ticket: u64) -> LockToken {
        match self.participant_reply(ticket) {
            ParticipantReply::Ran { token, .. } => token,
            other => panic!("no locks: {other:?}"),
        }
    }

    fn take_locks(&mut self, age: u64, line: &str) -> LockToken {
        let ticket = self.run_step(age, None, line);
        self.lock_token(ticket)
    }

    fn prepare_attempt(&mut self, age: u64, token: LockToken) {
        let ticket = self.submit_alone(prepare_request(attempt(age), token));
        assert_eq!(self.verdict(ticket), Verdict::Prepared(Bytes::new()));
    }

    fn leave_intent(&mut self, age: u64, line: &str) {
        let token = self.take_locks(age, line);
        self.prepare_attempt(age, token);
    }

    fn status_of_attempt(&mut self, age: u64) -> Verdict {
        let ticket = self.resolve(Action::Probe, age);
        self.verdict(ticket)
    }

    /// Advances time by a multiple of 50 ms, while the head keeps its leases.
    fn advance_leased(&mut self, ms: u64) {
        for _ in 0..ms / 50 {
            self.advance(50);
            self.lease_all();
            self.deliver();
        }
    }

    fn suspect_coordinator(&mut self) {
        let (standing, evidence) = (MemberState::Suspect, String::new());
        self.apply(&Command::Stand { node: C, incarnation: Incarnation(1), standing, evidence });
        self.adopt_all();
    }

    /// The lock operations and the requests of coordinators so far.
    fn lock_costs(&self) -> (u64, u64) {
        let store = &self.nodes[&A].store;
        (store.lock_operations(), store.transaction_requests())
    }
}

/// What it costs to pass a hot key on five times while this many transactions wait for it.
fn cost_of_handovers(waiters: u64, line: impl Fn(u64) -> String) -> (u64, u64) {
    let mut mesh = mesh();
    let tickets: Vec<u64> = (1..=waiters).map(|age| mesh.run_step(age, None, &line(age))).collect();
    let before = mesh.lock_costs();
    for (age, ticket) in (1..=5).zip(&tickets) {
        assert_eq!(mesh.outcome(tickets[age as usize]), None, "a younger transaction waits");
        mesh.prepare_attempt(age, mesh.lock_token(*ticket));
        mesh.resolve(Action::Apply, age);
    }
    let after = mesh.lock_costs();
    (after.0 - before.0, after.1 - before.1)
}

#[test]
fn the_cost_of_a_transaction_does_not_grow_with_the_number_of_waiters() {
    let lines: [fn(u64) -> String; 3] =
        [|_| set("hot"), |age| format!("MSET {} v {} v {} v", key(age), key("hot"), key("warm")), |_| "DBSIZE".into()];
    for line in lines {
        let (operations, requests) = cost_of_handovers(10, line);
        assert!((5..=25).contains(&operations) && requests == 10, "{operations} operations, {requests} requests");
        assert_eq!(cost_of_handovers(2_000, line), (operations, requests));
    }
}

#[test]
fn waiters_cost_nothing_while_other_keys_are_locked_and_released() {
    let cost = |waiters: u64| {
        let mut mesh = mesh();
        mesh.take_locks(1, &set("hot"));
        let tickets: Vec<u64> = (0..waiters).map(|it| mesh.submit_as(it, vec![request(&set("hot"))])).collect();
        let before = mesh.lock_costs().0;
        mesh.leave_intent(2, &set("other"));
        mesh.resolve(Action::Apply, 2);
        mesh.advance_leased(200);
        let cost = mesh.lock_costs().0 - before;
        mesh.resolve(Action::Abort, 1);
        assert!(tickets.iter().all(|ticket| mesh.ok(*ticket)));
        assert_eq!(mesh.nodes[&A].store.waiting(), 0);
        cost
    };
    assert_eq!((cost(10), cost(2_000)), (1, 1));
}

#[test]
fn a_write_that_also_waits_for_another_key_holds_back_no_later_write() {
    let mut mesh = mesh();
    mesh.take_locks(1, &set("a"));
    mesh.leave_intent(2, &set("b"));
    let both = mesh.submit_as(1, vec![request(&format!("MSET {} v {} v", key("a"), key("b"))), request(&set("c"))]);
    let one = mesh.submit_as(2, vec![request(&set("a"))]);
    let younger = mesh.run_step(3, None, &set("a"));
    mesh.resolve(Action::Abort, 1);
    assert!(mesh.ok(one));
    assert_eq!([both, both + 1, younger].map(|ticket| mesh.outcome(ticket)), [None; 3]);
    mesh.resolve(Action::Apply, 2);
    assert!(mesh.ok(both) && mesh.ok(both + 1));
    mesh.lock_token(younger);
}

#[test]
fn scripts_and_transactions_that_share_only_a_range_do_not_take_turns_one_by_one() {
    let mut mesh = mesh();
    mesh.leave_intent(1, &set("first"));
    let script = |name: u64| {
        let line = format!("EVAL return(redis.call('SET',KEYS[1],'v')) 1 {}", key(name));
        RangeRequest { write: true, ..request(&line) }
    };
    let mut arrive = |age: u64| (mesh.submit_as(age, vec![script(age)]), mesh.run_step(age, None, &set(100 + age)));
    let tickets: Vec<(u64, u64)> = (2..12).map(&mut arrive).collect();
    assert!(tickets.iter().all(|(script, step)| mesh.outcome(*script).is_none() && mesh.outcome(*step).is_none()));
    mesh.resolve(Action::Apply, 1);
    for (script, step) in tickets {
        assert!(mesh.ok(script));
        mesh.lock_token(step);
    }
}

#[test]
fn a_new_head_that_may_not_reply_yet_makes_the_router_of_an_aborted_attempt_back_off() {
    let mut mesh = TestMesh::chain_of(&[A, B, C], 3, 3);
    mesh.serving(&[B, C]);
    mesh.adopt_all();
    mesh.deliver();
    mesh.run_step(1, None, &set("hot"));
    let waiting = mesh.run_step(3, None, &set("hot"));
    assert_eq!((mesh.answers(B), mesh.outcome(waiting)), (false, None));
    mesh.resolve(Action::Abort, 3);
    assert_eq!(mesh.outcome(waiting), Some(&Outcome::NotApplied(NotApplied::Busy)));
}

#[test]
fn a_wounded_attempt_frees_all_its_keys_and_its_waiting_request_ends() {
    let mut mesh = mesh();
    mesh.take_locks(1, &set("c"));
    let token = mesh.take_locks(3, &set("a"));
    let second = mesh.run_step(3, Some(token), &set("b"));
    let waiting = mesh.run_step(3, Some(mesh.lock_token(second)), &set("c"));
    let write = mesh.submit_as(1, vec![request(&set("b"))]);
    assert_eq!((mesh.outcome(waiting), mesh.outcome(write)), (None, None));
    mesh.take_locks(2, &set("a"));
    assert_eq!(mesh.participant_reply(waiting), ParticipantReply::Lost);
    assert!(mesh.ok(write));
}

#[test]
fn requests_behind_a_live_transaction_return_to_their_router_as_locked() {
    let mut mesh = mesh();
    mesh.take_locks(1, &set("hot"));
    for _ in 0..10 {
        let first = mesh.submit_as(1, vec![request(&set("hot")), request(&set("other"))]);
        let step = mesh.run_step(2, None, &set("hot"));
        mesh.coordinate(ParticipantRequest::Renew(attempt(1)));
        mesh.advance_leased(HALF_PARK_MS);
        assert_eq!([first, first + 1, step].map(|ticket| mesh.outcome(ticket)), [Some(&LOCKED); 3]);
    }
    assert_eq!(mesh.nodes[&A].store.lock_waits(), 1);
}

#[test]
fn a_resent_write_keeps_its_age() {
    let mut mesh = mesh();
    mesh.take_locks(1, &set("hot"));
    let write = mesh.submit_as(1, vec![request(&set("hot"))]);
    mesh.advance_leased(HALF_PARK_MS);
    assert_eq!(mesh.outcome(write), Some(&LOCKED));
    mesh.resolve(Action::Abort, 1);
    mesh.take_locks(2, &set("hot"));
    let (new, resent) = (mesh.submit_as(2, vec![request(&set("hot"))]), mesh.submit_as(1, vec![request(&set("hot"))]));
    assert!(mesh.ok(resent) && mesh.ok(new));
}

#[test]
fn a_waiter_without_room_is_not_refused_as_busy() {
    let limits = Limits { waiting_a_range: 10, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(3, 2, limits).chained(&[A, B]);
    mesh.take_locks(1, &set("hot"));
    let pipeline = || vec![request(&set("hot")), request(&set("other"))];
    let tickets: Vec<u64> = (0..2_000).map(|session| mesh.submit_as(session, pipeline())).collect();
    let no_room = Outcome::NotApplied(NotApplied::LockedNoRoom);
    assert!(tickets[5..].iter().all(|it| [mesh.outcome(*it), mesh.outcome(it + 1)] == [Some(&no_room); 2]));
    let other = mesh.submit_as(2_000, vec![request(&set("other"))]);
    assert!(mesh.ok(other));
}

#[test]
fn an_intent_is_waited_for_until_its_coordinator_is_suspect_or_it_is_old() {
    for is_suspect in [true, false] {
        let mut mesh = mesh();
        mesh.leave_intent(1, &set("hot"));
        let read = || vec![request(&format!("GET {}", key("hot")))];
        let first = mesh.submit_as(1, read());
        mesh.advance_leased(HALF_PARK_MS);
        assert_eq!(mesh.outcome(first), Some(&LOCKED));
        if is_suspect {
            mesh.suspect_coordinator();
        } else {
            mesh.advance_leased(30_000);
        }
        let second = mesh.submit_as(1, read());
        mesh.advance_leased(HALF_PARK_MS);
        assert_eq!(mesh.outcome(second), None);
        mesh.advance_leased(HALF_PARK_MS);
        assert_eq!(mesh.outcome(second), Some(&held()));
    }
}

#[test]
fn locks_outlast_their_lease_until_their_coordinator_is_suspect() {
    let mut mesh = mesh();
    mesh.take_locks(1, &set("hot"));
    mesh.advance_leased(600);
    let write = mesh.submit_as(1, vec![request(&set("hot"))]);
    assert_eq!((mesh.status_of_attempt(1), mesh.outcome(write)), (Verdict::Pending, None));
    mesh.suspect_coordinator();
    mesh.advance_leased(100);
    assert!(mesh.ok(write));
    assert_eq!(mesh.status_of_attempt(1), Verdict::Aborted);
}

#[test]
fn locks_of_a_stalled_coordinator_yield_after_two_failure_timeouts() {
    let mut mesh = mesh();
    mesh.take_locks(1, &set("hot"));
    mesh.advance_leased(900);
    let write = mesh.submit_as(1, vec![request(&set("hot"))]);
    assert_eq!(mesh.outcome(write), None);
    mesh.advance_leased(100);
    assert!(mesh.ok(write));
}

#[test]
fn locks_that_are_never_renewed_are_dropped_although_their_coordinator_is_up() {
    let mut mesh = mesh();
    mesh.take_locks(1, &set("hot"));
    mesh.advance_leased(1_900);
    assert_eq!(mesh.nodes[&A].store.lock_holders(), 1);
    mesh.advance_leased(100);
    assert_eq!(mesh.nodes[&A].store.lock_holders(), 0);
}

/// Sends a command to a range of the shard that has none of the locks.
fn submit_to_shard(mesh: &mut TestMesh, session: u64, line: &str) -> u64 {
    mesh.submit_as(session, vec![RangeRequest { to: RangeId(3).into(), ..for_shard(line) }])
}

#[test]
fn a_command_on_a_shard_reads_a_locked_key_and_waits_to_change_it() {
    let mut mesh = shard_mesh();
    mesh.take_locks(1, &format!("SET {} v", key_in(0)));
    let read = submit_to_shard(&mut mesh, 1, "EXISTS @3 @0");
    assert_eq!(mesh.outcome(read), Some(&Outcome::Replied(Reply::Integer(0))));
    let write = submit_to_shard(&mut mesh, 1, "MSET @3 a @0 b");
    assert_eq!(mesh.outcome(write), None);
    mesh.resolve(Action::Abort, 1);
    assert!(mesh.ok(write));
}

#[test]
fn a_command_on_a_shard_waits_in_line_for_an_intent_with_those_behind_it() {
    let mut mesh = shard_mesh();
    mesh.leave_intent(1, &format!("SET {} v", key_in(0)));
    let read = submit_to_shard(&mut mesh, 1, "EXISTS @3 @0");
    let behind = submit_to_shard(&mut mesh, 1, "SET @4 a");
    let other = submit_to_shard(&mut mesh, 2, "SET @3 a");
    mesh.advance_leased(200);
    assert_eq!((mesh.outcome(read), mesh.outcome(behind)), (None, None));
    assert!(mesh.ok(other));
    let younger = mesh.run_step(2, None, &format!("SET {} w", key_in(0)));
    mesh.resolve(Action::Apply, 1);
    assert_eq!(mesh.outcome(read), Some(&Outcome::Replied(Reply::Integer(2))));
    assert!(mesh.ok(behind));
    mesh.lock_token(younger);
}

#[test]
fn a_script_on_a_shard_keeps_the_keys_that_it_has_waited_for() {
    let mut mesh = shard_mesh();
    let [first, second] = ["first", "second"].map(key);
    mesh.leave_intent(1, &format!("SET {first} 1"));
    mesh.leave_intent(2, &format!("SET {second} 2"));
    let script = submit_to_shard(
        &mut mesh,
        1,
        &format!("EVAL return~redis.call('get','{first}')..redis.call('get','{second}') 0"),
    );
    mesh.resolve(Action::Apply, 1);
    let younger = mesh.run_step(3, None, &format!("SET {first} 3"));
    assert_eq!((mesh.outcome(script), mesh.outcome(younger)), (None, None));
    mesh.resolve(Action::Apply, 2);
    assert_eq!(mesh.outcome(script), Some(&Outcome::Replied(Reply::text("12"))));
    mesh.lock_token(younger);
}

#[test]
fn a_long_script_that_outruns_its_loan_late_waits_for_the_other_ranges() {
    let mut mesh = shard_mesh();
    mesh.store_at(A).allow_script_jobs(|| Duration::ZERO);
    let long_start = "string.rep('x',2e7)~for~i=1,1e3~do~end";
    let script =
        submit_to_shard(&mut mesh, 1, &format!("EVAL {long_start}~return~redis.call('get','{}') 0", key("hot")));
    let job = mesh.store_at(A).take_script_job().expect("the script gets a thread");
    mesh.advance_leased(HALF_PARK_MS);
    mesh.leave_intent(1, &set("hot"));
    mesh.finish_job(job);
    assert_eq!(mesh.outcome(script), None);

    mesh.resolve(Action::Apply, 1);
    let job = mesh.store_at(A).take_script_job().expect("the script runs again");
    mesh.finish_job(job);
    assert_eq!(mesh.outcome(script), Some(&Outcome::Replied(Reply::text("v"))));
}

#[test]
fn a_request_behind_a_stuck_intent_is_refused_at_once_if_none_may_be_held() {
    let mut mesh = TestMesh::new(3, 2);
    mesh.park = Duration::ZERO;
    mesh.start(A, Incarnation(1));
    let mut mesh = mesh.chained(&[A]);
    mesh.leave_intent(1, &set("hot"));
    mesh.suspect_coordinator();
    let read = mesh.submit_as(1, vec![request(&format!("GET {}", key("hot")))]);
    assert_eq!(mesh.outcome(read), Some(&held()));
}
