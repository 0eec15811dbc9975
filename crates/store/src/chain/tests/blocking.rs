//! Tests of blocking commands at the head: the queues of blocked clients, and the recovery of lost replies.

use keyval_engine::commands::blocking::{BlockingReply, WaiterId};
use keyval_messages::request::{BlockingStep, RangeOperation};

use super::*;
use crate::chain::execution::blocking::{BACKLOG, GRACE, MAX_IN_TURN, MAX_WAITER_BYTES};
use crate::exactly_once::{Attempt, Sender, WriteId};

const HOLD: Duration = Duration::from_millis(100);
const BLOCKED: BlockingReply = BlockingReply::Blocked(Vec::new());

/// The node that all clients of these tests are connected to.
const ORIGIN: NodeId = NodeId(9);

fn waiter(client: u64) -> WaiterId {
    WaiterId { incarnation: Incarnation(1), client, first_attempt: 0 }
}

fn popped(key: &str, element: &str) -> BlockingReply {
    BlockingReply::Result(Reply::Array(vec![Reply::text(key), Reply::text(element)]))
}

impl TestMesh {
    fn send(&mut self, at: NodeId, request: RangeRequest) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets - 1;
        let requests = vec![RangeRequest { session: ticket, ..request }];
        self.step(at, Input::Batch { ticket, from: ORIGIN, requests });
        ticket
    }

    fn blocking_reply(&mut self, ticket: u64) -> Option<BlockingReply> {
        self.deliver();
        self.outcome(ticket).map(|outcome| match outcome {
            Outcome::Replied(reply) => reply.clone().into(),
            other => panic!("no reply: {other:?}"),
        })
    }

    fn start_attempt(&mut self, at: NodeId, client: u64, number: u64, line: &str) -> u64 {
        let operation = RangeOperation::Blocking(waiter(client), BlockingStep::Attempt(number));
        self.send(at, RangeRequest { operation, ..request(line) })
    }

    fn attempt(&mut self, at: NodeId, client: u64, number: u64, line: &str) -> BlockingReply {
        let ticket = self.start_attempt(at, client, number, line);
        self.blocking_reply(ticket).expect("a reply")
    }

    /// Sends an attempt under an id. Its own number is the same for every send.
    fn start_numbered_attempt(&mut self, at: NodeId, attempt: Attempt, line: &str) -> u64 {
        let sender = Sender::router(ORIGIN, Incarnation(1), 0);
        let version = self.nodes[&at].store.version();
        let id = Some(WriteId { sender, number: 1, low_water: 0, version, attempt });
        let operation = RangeOperation::Blocking(waiter(1), BlockingStep::Attempt(0));
        self.send(at, RangeRequest { operation, id, ..request(line) })
    }

    /// Blocks a client at A. Returns the ticket of its `Await`, the request that is answered when the client is woken.
    fn block(&mut self, client: u64, line: &str) -> u64 {
        assert!(matches!(self.attempt(A, client, 0, line), BlockingReply::Blocked(_)), "{line}");
        self.send(A, RangeRequest::blocking(R, waiter(client), BlockingStep::Await(HOLD)))
    }

    fn is_woken(&mut self, ticket: u64) -> bool {
        self.blocking_reply(ticket) == Some(BlockingReply::Woken)
    }

    fn waiter_bytes(&self) -> usize {
        self.nodes[&A].store.internals(R).0.waiter_bytes
    }

    /// Lets time pass with valid leases.
    fn pass_time(&mut self, span: Duration) {
        for _ in 0..span.as_millis().div_ceil(100) {
            self.advance(100);
            self.lease_all();
            self.deliver();
        }
    }

    fn hand_over(&mut self, members: &[NodeId]) {
        self.serving(members);
        self.adopt_all();
        self.pass_time(Duration::from_secs(2));
    }
}

#[test]
fn waiters_are_served_in_the_order_of_their_arrival() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let [first, second] = [1, 2].map(|client| mesh.block(client, "BLPOP k 0"));
    mesh.execute(A, "RPUSH k a b c");
    assert_eq!((mesh.is_woken(first), mesh.is_woken(second)), (true, false));
    let third = mesh.block(3, "BLPOP k 0");
    assert_eq!(mesh.attempt(A, 1, 1, "BLPOP k 0"), popped("k", "a"));
    assert_eq!((mesh.is_woken(second), mesh.is_woken(third)), (true, false));
    assert_eq!(mesh.attempt(A, 2, 1, "BLPOP k 0"), popped("k", "b"));
    assert!(mesh.is_woken(third));
    assert_eq!(mesh.attempt(A, 3, 1, "BLPOP k 0"), popped("k", "c"));
    assert_eq!(mesh.waiter_bytes(), 0);
}

#[test]
fn a_push_of_one_element_for_each_idle_consumer_is_served_in_order() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let clients = 1..=MAX_IN_TURN as u64;
    let tickets: Vec<u64> = clients.clone().map(|client| mesh.block(client, "BLPOP k 0")).collect();
    let elements: Vec<String> = clients.clone().map(|client| client.to_string()).collect();
    mesh.execute(A, &format!("RPUSH k {}", elements.join(" ")));
    for (place, client) in clients.enumerate() {
        assert!(mesh.is_woken(tickets[place]));
        assert!(tickets[place + 1..].iter().all(|later| !mesh.is_woken(*later)), "client {client} is woken alone");
        assert_eq!(mesh.attempt(A, client, 1, "BLPOP k 0"), popped("k", &elements[place]));
    }
}

#[test]
fn a_backlog_wakes_as_many_waiters_as_it_has_elements_for() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let greedy = format!("BLMPOP 0 1 k LEFT COUNT {BACKLOG}");
    let lines = ["BLPOP k 0", &greedy, "BLPOP k 0", "BLPOP k 0"];
    let tickets: Vec<u64> = (1..).zip(lines).map(|(client, line)| mesh.block(client, line)).collect();
    mesh.execute(A, &format!("RPUSH k{}", " a".repeat(BACKLOG + 2)));
    let woken: Vec<bool> = tickets.iter().map(|ticket| mesh.is_woken(*ticket)).collect();
    assert_eq!(woken, [true, true, true, false]);
    assert_eq!(mesh.attempt(A, 5, 0, "BLPOP k 0"), BLOCKED, "every element is promised to an earlier client");
    assert_eq!(mesh.attempt(A, 3, 1, "BLPOP k 0"), popped("k", "a"));
    mesh.execute(A, "RPUSH k a a a");
    assert_eq!(mesh.attempt(A, 6, 0, "BLPOP k 0"), popped("k", "a"), "one element is left over");
}

#[test]
fn a_waiter_behind_a_coordinator_is_not_told_that_the_key_is_empty() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.send(A, RangeRequest::join(R, waiter(1), request("BLPOP k 0").words));
    mesh.execute(A, "RPUSH k a");
    assert_eq!(mesh.attempt(A, 2, 0, "BLPOP k 0"), BlockingReply::Presumed);
    mesh.send(A, RangeRequest::blocking(R, waiter(1), BlockingStep::Leave));
    assert_eq!(mesh.attempt(A, 2, 1, "BLPOP k 0"), popped("k", "a"));
}

#[test]
fn a_waiter_that_finds_its_element_gone_keeps_its_place() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let [_, second] = [1, 2].map(|client| mesh.block(client, "BLPOP k 0"));
    mesh.submit_batch(A, &["RPUSH k a"]);
    mesh.execute(A, "LPOP k");
    assert_eq!(mesh.attempt(A, 1, 1, "BLPOP k 0"), BLOCKED);
    mesh.execute(A, "RPUSH k b");
    let late = mesh.send(A, RangeRequest::blocking(R, waiter(1), BlockingStep::Await(HOLD)));
    assert_eq!((mesh.is_woken(late), mesh.is_woken(second)), (true, false));
}

#[test]
fn a_waiter_that_is_behind_on_one_key_gets_its_turn_on_another() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let [_, second] = [1, 2].map(|client| mesh.block(client, "BLPOP a 0"));
    let both = mesh.block(3, "BLPOP a b 0");
    mesh.submit_batch(A, &["RPUSH a x", "RPUSH b y"]);
    assert!(!mesh.is_woken(both));
    assert_eq!(mesh.attempt(A, 1, 1, "BLPOP a 0"), popped("a", "x"));
    assert_eq!((mesh.is_woken(second), mesh.is_woken(both)), (false, true));
}

#[test]
fn only_a_write_that_ends_the_command_wakes_it() {
    let group = "XREADGROUP GROUP g c BLOCK 0 STREAMS s >";
    for (command, write, wakes) in [
        ("BLPOP k 0", "RENAME list k", true),
        ("BLPOP k 0", "SET k v", false),
        ("BLPOP k 0", "ZADD k 1 a", false),
        ("BZPOPMIN k 0", "ZADD k 1 a", true),
        ("BLMOVE k d LEFT LEFT 0", "RPUSH d a", false),
        ("XREAD BLOCK 0 STREAMS s $", "XADD s 6 f v", true),
        ("XREAD BLOCK 0 STREAMS s 7", "XADD s 6 f v", false),
        ("XREAD BLOCK 0 STREAMS s $", "DEL s", false),
        (group, "XADD s 6 f v", true),
        (group, "XGROUP DESTROY s g", true),
        (group, "FLUSHALL", true),
        (group, "XREADGROUP GROUP g other STREAMS s >", false),
    ] {
        let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
        mesh.submit_batch(A, &["RPUSH list a", "XADD s 5 f v", "XGROUP CREATE s g $"]);
        let ticket = mesh.block(1, command);
        mesh.execute(A, write);
        assert_eq!(mesh.is_woken(ticket), wakes, "{command}; {write}");
    }
}

#[test]
fn a_claiming_reader_is_woken_when_a_pending_entry_grows_idle_or_is_released() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.submit_batch(A, &["XADD s 5 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g first STREAMS s >"]);
    let read = "XREADGROUP GROUP g second BLOCK 0 CLAIM 2500 STREAMS s >";
    let block = |mesh: &mut TestMesh, client| {
        assert_eq!(mesh.attempt(A, client, 0, read), BLOCKED);
        mesh.send(A, RangeRequest::blocking(R, waiter(client), BlockingStep::Await(Duration::from_secs(30))))
    };
    let ticket = block(&mut mesh, 1);
    mesh.pass_time(Duration::from_millis(2_000));
    assert!(!mesh.is_woken(ticket));
    mesh.pass_time(Duration::from_millis(600));
    assert!(mesh.is_woken(ticket));
    assert!(matches!(mesh.attempt(A, 1, 1, read), BlockingReply::Result(Reply::NestedMap(_))));

    let ticket = block(&mut mesh, 2);
    assert!(!mesh.is_woken(ticket));
    mesh.execute(A, "XNACK s g FAIL IDS 1 5");
    assert!(mesh.is_woken(ticket));
}

#[test]
fn the_turn_passes_on_when_a_waiter_leaves_vanishes_or_loses_its_link() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let [first, second] = [1, 2].map(|client| mesh.block(client, "BLPOP k 0"));
    mesh.send(A, RangeRequest::blocking(R, waiter(1), BlockingStep::Leave));
    assert!(mesh.outcome(first).is_some());
    mesh.execute(A, "RPUSH k a b");
    assert!(mesh.is_woken(second));
    let third = mesh.block(3, "BLPOP k 0");
    mesh.pass_time(GRACE - HOLD);
    assert_eq!(mesh.blocking_reply(third), Some(BlockingReply::Idle));
    assert_eq!(mesh.attempt(A, 3, 1, "BLPOP k 0"), BLOCKED);
    mesh.pass_time(HOLD);
    assert_eq!(mesh.attempt(A, 3, 2, "BLPOP k 0"), popped("k", "a"));

    let ticket = mesh.block(4, "BLPOP other 0");
    mesh.step(A, Input::LinkDown(ORIGIN));
    assert!(mesh.outcome(ticket).is_some() && mesh.waiter_bytes() == 0);
}

#[test]
fn a_new_head_has_every_waiter_attempt_again() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let ticket = mesh.block(1, "BLPOP k 0");
    mesh.hand_over(&[B]);
    assert!(matches!(mesh.outcome(ticket), Some(Outcome::NotApplied(NotApplied::NotHead(_)))));
    assert_eq!(mesh.waiter_bytes(), 0);
    let ticket = mesh.send(B, RangeRequest::blocking(R, waiter(1), BlockingStep::Await(HOLD)));
    assert!(mesh.is_woken(ticket));
}

#[test]
fn the_memory_of_waiters_is_bounded() {
    let mut mesh = TestMesh::chain_of(&[A], 1, 1);
    let line = format!("BLPOP {} 0", "k".repeat(MAX_WAITER_BYTES / 2));
    assert_eq!(mesh.attempt(A, 1, 0, &line), BLOCKED);
    let refusal = Reply::error("ERR too many clients are blocked on the keys of this node");
    assert_eq!(mesh.attempt(A, 2, 0, &line), BlockingReply::Result(refusal));
}

#[test]
fn a_resent_attempt_takes_one_element_whether_or_not_its_first_send_was_replicated() {
    for is_replicated in [true, false] {
        let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
        // More than the reply log keeps of another command.
        let element = "v".repeat(2 << 20);
        mesh.execute(A, &format!("RPUSH k {element} b"));
        if !is_replicated {
            mesh.break_link(A, B);
        }
        mesh.start_numbered_attempt(A, Attempt::First, "BLPOP k 0");
        mesh.deliver();
        mesh.hand_over(&[B]);
        let ticket = mesh.start_numbered_attempt(B, Attempt::InDoubt(keyval_types::Generation(1)), "BLPOP k 0");
        assert!(mesh.blocking_reply(ticket) == Some(popped("k", &element)));
        assert_eq!(mesh.attempt(B, 2, 0, "BLPOP k 0"), popped("k", "b"));
    }
}

#[test]
fn a_node_of_0_7_0_recalls_its_pops_at_the_next_head_until_the_upgrade_ends() {
    let mut mesh = TestMesh::at_level(FeatureLevel::OLDEST_LIVE, (2, 2), unthrottled(), 1).chained(&[A, B]);
    let recall = |mesh: &mut TestMesh, client| {
        let request = RangeRequest::blocking(R, waiter(client), BlockingStep::Recall(0));
        let ticket = mesh.send(B, RangeRequest { write: true, ..request });
        mesh.blocking_reply(ticket).expect("a reply")
    };
    let receipts = |mesh: &TestMesh| mesh.nodes[&B].store.keyspace(R).expect("a replica").orphan_count();
    mesh.execute(A, "RPUSH k a b");
    assert_eq!(mesh.attempt(A, 1, 0, "BLPOP k 0"), popped("k", "a"));
    mesh.hand_over(&[B]);
    assert_eq!(recall(&mut mesh, 1), popped("k", "a"));
    let not_applied = BlockingReply::Result(Reply::Simple("NOTAPPLIED".into()));
    assert_eq!(recall(&mut mesh, 2), not_applied);
    assert_eq!(mesh.attempt(B, 2, 0, "BLPOP k 0"), not_applied, "the attempt arrives after its recall");
    assert_eq!(mesh.attempt(B, 2, 1, "BLPOP k 0"), popped("k", "b"));
    mesh.pass_time(Duration::from_secs(1));
    assert_eq!(receipts(&mesh), 2);
    mesh.apply(&Command::RaiseFeatureLevel(FeatureLevel::NUMBERED_POPS));
    mesh.adopt_all();
    mesh.pass_time(Duration::from_secs(1));
    assert_eq!(receipts(&mesh), 0);
}
