//! Frames between nodes after the handshake.

use keyval_engine::commands::blocking::BlockingReply;
use keyval_engine::commands::transaction;
use keyval_messages::chain::{
    ChainFrame, ChainMessage, Change, IntervalDigest, ReplicaDigest, ReplicatedCommand, Write,
};
use keyval_messages::client::Reply;
use keyval_messages::election::{ElectionMessage, Entry, MessageKind, Payload};
use keyval_messages::events::EventKind;
use keyval_messages::heartbeat::{FailureReason, Grant, LeaseRequestId, MemoryLevels, Progress};
use keyval_messages::monitoring::ReportRequest;
use keyval_messages::node::{
    BrokerMessage, Call, ControlMessage, HealthProblem, HeartbeatBody, LivenessMessage, NodeMessage, ServiceMessage,
};
use keyval_messages::ownership::{Order, OwnershipMessage};
use keyval_messages::pubsub::{Announcement, Interest, Publication, Topic};
use keyval_messages::request::{Outcome, RangeRequest, RelayMessage};
use keyval_messages::tasks::Task;
use keyval_messages::writes::{WriteRef, Writes, put_write};
use keyval_types::{Epoch, Incarnation, Sequence};

use super::golden::{Cases, case, wrap};
use super::requests;
use super::samples::*;

/// A receiver refuses a message on the wrong lane, so the lane is part of each case's name.
fn check_frames(file: &'static str, cases: Cases<NodeMessage>) {
    let cases = cases.into_iter().map(|(name, message)| (format!("{name}@{:?}", message.lane()), message));
    requests::check_frames(file, cases.collect());
}

fn election(kind: MessageKind) -> ElectionMessage {
    ElectionMessage {
        kind,
        term: TERM,
        log_term: 0,
        index: 0,
        entries: Vec::new(),
        commit: 0,
        commit_term: 0,
        snapshot: None,
        reject: false,
        reject_hint: 0,
        context: Vec::new(),
        priority: 0,
    }
}

pub fn chain(message: ChainMessage) -> ChainFrame {
    ChainFrame { range: RANGE, epoch: EPOCH, message }
}

#[test]
fn election_messages_keep_their_bytes() {
    let kinds = variants!(MessageKind:
        Append, AppendResponse, RequestVote, RequestVoteResponse, RequestPreVote, RequestPreVoteResponse, Snapshot,
        Heartbeat, HeartbeatResponse, TimeoutNow,
    );
    let full = ElectionMessage {
        log_term: 5,
        index: 90,
        entries: vec![Entry { index: 91, term: TERM, payload: Payload::Empty }],
        commit: 80,
        commit_term: 4,
        snapshot: Some(Box::new(snapshot(vec![1, 2]))),
        reject: true,
        reject_hint: 70,
        context: vec![3, 4],
        priority: -2,
        ..election(MessageKind::Append)
    };
    let cases = [wrap(kinds, election), case("all-fields", full)].concat();
    check_frames("election.txt", wrap(cases, |message| ControlMessage::Election(message).into()));
}

#[test]
fn heartbeat_messages_keep_their_bytes() {
    let ask = LeaseRequestId { life: LIFE, number: 8 };
    let beacon = HeartbeatBody {
        indexed: None,
        all_indexed: None,
        term: TERM,
        commander: Some(A),
        version: VERSION,
        ask,
        hears: 3,
        ailing: vec![HealthProblem::Other("disk".into())],
        streamed: 999,
        progress: Some(Progress { done: 1, left: 2, bytes: 3, rate: 4, remaining_s: Some(5) }),
        filled: 750,
        others_ailing: vec![(B, vec![HealthProblem::Other("store".into())])],
        stores: MemoryLevels(vec![0, 1000]),
        wall_ms: None,
        skewed_clocks: Vec::new(),
        forecast: None,
        doubts: Vec::new(),
    };
    let (ailing, others_ailing, stores) = Default::default();
    let plain = HeartbeatBody { commander: None, ailing, progress: None, others_ailing, stores, ..beacon.clone() };
    let with_clocks = HeartbeatBody { wall_ms: Some(EXPIRY_MS), skewed_clocks: vec![(B, -5000)], ..plain.clone() };
    let report = |why| LivenessMessage::Report { about: B, incarnation: LIFE, why };
    let cases = [
        variants!(LivenessMessage:
            Beacon(beacon),
            Grant(Grant { ask, version: VERSION, commanding: Some(TERM), as_member: true }),
            Probe(7),
            Probed(7),
            Report { about: A, incarnation: LIFE, why: FailureReason::Deaf },
            Transferring { for_ms: 1500 },
            Overloaded,
            WatchLink,
        ),
        case("LivenessMessage::Beacon/plain", LivenessMessage::Beacon(plain)),
        case("LivenessMessage::Beacon/clocks", LivenessMessage::Beacon(with_clocks)),
        wrap(variants!(FailureReason as Silence: NoBeacon, LinkBroken, Unreachable, Unanswered, Deaf, Stuck), report),
    ];
    check_frames("heartbeat.txt", wrap(cases.concat(), |message| ControlMessage::Heartbeat(message).into()));
}

#[test]
fn ownership_messages_keep_their_bytes() {
    let (id, range, epoch, node) = (9, RANGE, EPOCH, A);
    let contents = IntervalDigest { keys: 12, digest: u64::MAX };
    let messages = variants!(OwnershipMessage:
        Present(candidate(A)),
        Order { id, order: Order::Resume },
        Ordered { id, result: Ok(vec!["done".into()]) },
        CaughtUp { range, epoch, joiner: B, incarnation: LIFE, bytes: 77 },
        Parked { range, epoch },
        Park { range, epoch },
        Vouch { id, ranges: vec![(range, epoch)] },
        Vouched { id, ranges: vec![range] },
        Recollect { id, ranges: vec![(range, epoch)] },
        Recollected { id, copies: vec![(range, Some(STAMP)), (range, None)], health: Default::default() },
        Count { id, range, epoch, from: 55 },
        Counted { id, counted: ReplicaDigest { range, epoch, applied: STAMP, to: Some(66), contents } },
        CreateRange(range),
        Task { id, task: Task::Adopt(VERSION) },
        TaskDone { id, result: Err("no".into()) },
    );
    let orders = variants!(Order:
        StepDown { to: Some(node) },
        Drop { node },
        Pause { since_ms: 1000, for_ms: Some(20) },
        Resume,
        Drain { node },
        Abort { node },
        Preview { drain: Some(node) },
        Rebalance,
        Promote { node },
        Demote { node },
        Rest { node, incarnation: LIFE },
        Weigh { node, weight: Some(300) },
        Zone { node, zone: Some("west".into()) },
        GoOn,
        TakeOver { version: VERSION },
        Configure { key: "node_expiry".into(), value: "1h".into() },
        Scripts(None),
        Config(Vec::new()),
        Users(None),
        AcceptLoss(vec![range]),
    );
    let refused = case("OwnershipMessage::Ordered/refused", OwnershipMessage::Ordered { id, result: Err("no".into()) });
    let tasks = wrap(variants!(Task: Adopt(VERSION), Save, Compact), |task| OwnershipMessage::Task { id, task });
    let cases = [messages, refused, tasks, wrap(orders, |order| OwnershipMessage::Order { id, order })];
    check_frames("ownership.txt", wrap(cases.concat(), |message| ControlMessage::Ownership(message).into()));
}

#[test]
fn observations_and_requests_for_reports_keep_their_bytes() {
    let observed = case("Observed", ControlMessage::Observed(observations(EventKind::Noticed)).into());
    let requests = variants!(ReportRequest: Activity, SlowCommands { count: 10 }, Keys { count: 10, rescan: true });
    let requests = wrap(requests, |request| ServiceMessage::Request { id: 9, request: request.into_request() }.into());
    check_frames("monitoring.txt", [observed, requests].concat());
}

/// Packs writes as a head does, and checks that they unpack to the same.
pub fn pack(writes: &[Write]) -> Writes {
    let mut text = Vec::new();
    for (epochs, write) in (0..).zip(writes) {
        put_write(&mut text, epochs, WriteRef::Apart(write));
    }
    let apart = writes.iter().filter(|write| WriteRef::Apart(write).is_out_of_line()).cloned().collect();
    let packed = Writes::new(text.into(), apart);
    assert_eq!(packed.iter_after(STAMP).map(|(_, write)| write.to_write()).collect::<Vec<_>>(), writes);
    packed
}

/// An entry of the reply log for each form of a reply.
fn all_reply_entries() -> Vec<u8> {
    use keyval_messages::replies::{ReplyEntry, StoredReply as Stored};
    let (bulk, null_array) = (Stored::Bulk(b"value"), Stored::Cbor(&[11]));
    let replies = [Stored::Floor, Stored::Ok, Stored::Null, Stored::Integer(-2), bulk, null_array, Stored::TooLarge];
    let mut text = Vec::new();
    for (place, reply) in (0..).zip(replies) {
        let (sequence, incarnation) = (Sequence(place), Incarnation(2));
        ReplyEntry { sequence, node: A, incarnation, source: 3, number: 300 + place, low_water: 290, reply }
            .put(&mut text);
    }
    text
}

#[test]
fn chain_messages_keep_their_bytes() {
    let write = |changes| Write { changes, recipe: None };
    let writes = pack(&[write(all_changes()[1..2].to_vec()), write(all_changes())]);
    let recipe = Some(ReplicatedCommand { words: vec!["APPEND".into(), KEY, DATA], wall_ms: 1000, digest: u64::MAX });
    let with_recipe = pack(&[Write { changes: all_changes(), recipe }]);
    let with_replies = pack(&[write(all_changes()[1..2].to_vec())]).with_replies(all_reply_entries().into());
    let (streaming, part, previous) = (2, 500, STAMP);
    let entries = vec![(KEY, value(None)), (KEY, value(Some(EXPIRY_MS)))];
    let cases = [
        variants!(ChainMessage:
            Hello { applied: STAMP, refused: 1 },
            Forward { previous, writes: writes.clone() },
            Ack { sequence: Sequence(256), unkept: 23 },
            Chunk { streaming, part, entries, complete: Some(STAMP) },
            Piece { streaming, part, key: KEY, offset: 64, data: DATA, last: true, expires_ms: Some(EXPIRY_MS), size: 71 },
            Streamed { streaming, part, previous, writes },
            Received { streaming, part },
            Released,
            Mark { asker: A, id: 9, from: 55, to: Some(66) },
            Records { streaming, part, records: vec![Change::PutElement(KEY, value(None))], complete: Some(STAMP) },
            ElementPiece { streaming, part, key: KEY, offset: 64, data: DATA, last: true, expires_ms: None, size: 71 },
        ),
        case("ChainMessage::Forward/recipe", ChainMessage::Forward { previous, writes: with_recipe }),
        case("ChainMessage::Forward/replies", ChainMessage::Forward { previous, writes: with_replies }),
        case("ChainMessage::Forward/empty", ChainMessage::Forward { previous, writes: Writes::default() }),
        case("ChainMessage::Chunk/empty", ChainMessage::Chunk { streaming, part, entries: Vec::new(), complete: None }),
    ];
    check_frames("chain.txt", wrap(cases.concat(), |message| NodeMessage::Chain(chain(message))));
}

#[test]
fn replies_keep_their_bytes() {
    let replies = variants!(Reply:
        Simple("OK".into()),
        Error("ERR no".into()),
        Integer(1000),
        Bulk(DATA),
        Null,
        Array(vec![Reply::Null, Reply::Integer(1)]),
        Map(vec![(Reply::Bulk(KEY), Reply::Integer(1))]),
        Set(vec![Reply::Bulk(KEY)]),
        Double(0.1),
        Boolean(true),
        Verbatim("text".into()),
        NullArray,
        Pairs(vec![(Reply::Bulk(KEY), Reply::Double(0.5))]),
        NestedMap(vec![(Reply::Bulk(KEY), Reply::Integer(1))]),
        Decimal("13.36138933897018433".into()),
    );
    let replies = [replies, case("Reply::Integer/negative", Reply::Integer(i64::MIN))].concat();
    let cases =
        [wrap(replies, |reply| RelayMessage::Carried { id: 9, from: 2, outcomes: vec![Outcome::Replied(reply)] })];
    check_frames("relay.txt", wrap(cases.concat(), NodeMessage::Relay));
}

#[test]
fn pubsub_messages_keep_their_bytes() {
    let interests = |topic| BrokerMessage::Interests {
        version: 7,
        is_complete: false,
        interests: vec![Interest { topic, name: KEY, clients: 2 }],
    };
    let log = keyval_messages::pubsub::LogId::new(keyval_types::ShardId::starting_at(keyval_types::RangeId(5)), 2);
    let write = keyval_messages::pubsub::WritePosition { log, sequence: Sequence(9) };
    let announcements = variants!(Announcement:
        Published(Publication { is_sharded: true, channel: KEY, message: DATA }),
        Changed { keys: vec![KEY], writer: Some((keyval_types::NodeId(3), 17)) },
        Flushed,
        Command(DATA),
        Written(write, vec![Publication { is_sharded: false, channel: KEY, message: DATA }]),
        Forgotten(write),
        Repeated((keyval_types::NodeId(3), Incarnation(2)), Box::new(Announcement::Forgotten(write))),
    );
    let kept = [
        case(
            "BrokerMessage::Messages",
            BrokerMessage::Messages { number: 4, wants_receipt: true, announcements: vec![] },
        ),
        case("BrokerMessage::Received", BrokerMessage::Received(4)),
        case(
            "BrokerMessage::Missed",
            BrokerMessage::Missed { subscriptions: vec![(Topic::Pattern, KEY, 4)], writes: vec![write] },
        ),
    ];
    let cases = [
        wrap(variants!(Topic: Channel, Pattern, ShardChannel, Prefix, ReadKeys, Monitor), interests),
        wrap(announcements, |announcement| BrokerMessage::Announce(vec![announcement])),
        kept.concat(),
    ];
    check_frames("pubsub.txt", wrap(cases.concat(), NodeMessage::Broker));
}

#[test]
fn transaction_requests_keep_their_bytes() {
    let watched = || vec![(KEY, transaction::WatchToken { epoch: Epoch(3), serial: 12 })];
    let commands = vec![vec!["SET".into(), KEY, DATA].into(), vec!["GET".into(), KEY].into()];
    let cases = [
        case("watch", transaction::watch_request([KEY])),
        case("unwatch", transaction::unwatch_request(watched())),
        case("exec", transaction::exec_request(KEY, watched(), commands)),
    ];
    let carry = |words| RelayMessage::Carry { id: 9, requests: vec![RangeRequest::command(RANGE, words, false)] };
    check_frames("transactions.txt", wrap(cases.concat(), |words| NodeMessage::Relay(carry(words))));
}

#[test]
fn blocking_replies_keep_their_bytes() {
    let replies = [
        case("blocked", BlockingReply::Blocked(vec!["5-1".into()])),
        case("presumed", BlockingReply::Presumed),
        case("woken", BlockingReply::Woken),
        case("idle", BlockingReply::Idle),
    ];
    let carried =
        |reply: BlockingReply| RelayMessage::Carried { id: 9, from: 0, outcomes: vec![Outcome::Replied(reply.into())] };
    let cases = [wrap(replies.concat(), carried)];
    check_frames("blocking.txt", wrap(cases.concat(), NodeMessage::Relay));
}
