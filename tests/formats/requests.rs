//! Requests, outcomes and batches between nodes.

use std::time::Duration;

use bytes::BytesMut;
use keyval_messages::batch::{BatchMessage, CommandBatch, Numbering, Positions};
use keyval_messages::batch::{BatchReplies, MemoryMessage, ReplyInfo};
use keyval_messages::client::Reply;
use keyval_messages::node::NodeMessage;
use keyval_messages::request::{
    BatchKind, BlockingStep, FirstClient, NotApplied, Outcome, RangeOperation, RangeRequest, RelayMessage, WaiterId,
};
use keyval_messages::response::Rejection;
use keyval_messages::write_id::{Attempt, Sender, WriteId};
use keyval_wire::frame::Frames;
use keyval_wire::{codec, envelope};

use super::golden::{Cases, Golden, case, wrap};
use super::samples::*;

pub fn frame(message: &NodeMessage) -> Vec<u8> {
    let mut buffer = BytesMut::new();
    envelope::push(message, &mut buffer).expect("the frame fits");
    buffer.to_vec()
}

pub fn read(bytes: &[u8], expected: &NodeMessage) -> NodeMessage {
    let lane = expected.lane();
    let body = Frames::of(lane).next(&mut bytes.into()).expect("a valid frame").expect("a whole frame");
    envelope::read(&body, lane).expect("a valid message")
}

/// The hand-written encodings must agree with the general codec.
pub fn check_frames(file: &'static str, cases: Cases<NodeMessage>) {
    let encode = |message: &NodeMessage| {
        let bytes = frame(message);
        assert!(bytes.ends_with(&codec::encode(message)), "{message:?}");
        bytes
    };
    Golden::open(file).check(cases, encode, read).finish();
}

fn id() -> WriteId {
    WriteId { sender: Sender::sessions(A, LIFE, 1), number: 9, low_water: 4, version: VERSION, attempt: Attempt::First }
}

#[test]
fn requests_and_outcomes_keep_their_bytes() {
    let waiter = WaiterId { incarnation: LIFE, client: 17, first_attempt: 3 };
    let first = FirstClient { number: 5, waited: Duration::from_millis(1_500) };
    let mut steps = variants!(BlockingStep: Attempt(4), Join, Await(Duration::from_millis(1_500)), Leave, Recall(4), JoinFor(first));
    Golden::open("ordered-waiters.txt").cbor(steps.split_off(steps.len() - 1)).finish();
    let mut operations = variants!(RangeOperation:
        Command,
        RetiredOnce,
        Blocking(waiter, BlockingStep::Leave),
        Participant(DATA),
        RetiredAged,
        ListMoving { cursor: 256, count: 100 },
        KeyCount,
        Pull(vec![KEY]),
        CountSlots(vec![RANGE]),
        Batch(BatchKind::Prepare, DATA),
        ReadMoving { groups: 7 },
        Search(DATA),
        Log(DATA),
    );
    operations.retain(|(name, _)| !name.contains("Retired"));
    let operations = [operations, wrap(steps, |step| RangeOperation::Blocking(waiter, step))].concat();
    let command = RangeRequest { session: 17, ..RangeRequest::command(RANGE, vec!["GET".into(), KEY].into(), false) };
    let requests = [
        wrap(operations, |operation| RangeRequest::without_command(RANGE, operation, true)),
        case("plain", command.clone()),
        case("numbered", RangeRequest { id: Some(id()), ..command.clone() }),
        case("versioned", command.clone().planned_by(7)),
        case("no-touch", RangeRequest { is_no_touch: true, ..command }),
    ];
    let rejections = variants!(Rejection: Relocated, Stale, Escaped, Oversized, DatabaseMoved, BehindFailure);
    let outcomes = [
        variants!(Outcome: Replied(Reply::ok()), NotApplied(NotApplied::Held), Uncertain, Rejected(Rejection::Stale)),
        wrap(variants!(NotApplied: NotHead(EPOCH), Held, Busy, Locked, LockedNoRoom), Outcome::NotApplied),
        wrap(rejections, Outcome::Rejected),
    ];
    let messages = [
        wrap(requests.concat(), |request| RelayMessage::Carry { id: 9, requests: vec![request] }),
        wrap(outcomes.concat(), |outcome| RelayMessage::Carried { id: 9, from: 2, outcomes: vec![outcome] }),
    ];
    check_frames("requests.txt", wrap(messages.concat(), NodeMessage::Relay));
}

#[test]
fn batches_keep_their_bytes() {
    let commands = "*1\r\n$4\r\nPING\r\n".into();
    let plain = CommandBatch {
        id: 9,
        database: 1,
        is_resp3: true,
        counts_lookups: false,
        commands,
        groups: 0,
        numbering: None,
    };
    let numbering = Numbering { first: id(), is_from_tail: false, reads: Positions::default() };
    let mut with_read = numbering;
    with_read.reads.insert(9);
    let numbered =
        |numbering| BatchMessage::Commands(CommandBatch { groups: 7, numbering: Some(numbering), ..plain.clone() });
    let replies = vec![ReplyInfo { length: 7, ..ReplyInfo::default() }];
    let costs = vec![ReplyInfo::default(), ReplyInfo { length: 4, nanos: 70_000, lookups: (1, 2) }];
    let values = vec![Reply::error("ERR no")];
    let detailed =
        BatchReplies { id: 900, positions: vec![0, 255].into(), replies: costs, encoded: ":1\r\n".into(), values };
    let cases = [
        case("costs-and-values", BatchMessage::Replies(detailed)),
        case("numbered", numbered(numbering)),
        case("from-tail", numbered(Numbering { is_from_tail: true, ..numbering })),
        case("numbered-read", numbered(with_read)),
        variants!(BatchMessage:
            Commands(plain),
            Replies(BatchReplies { id: 9, replies, encoded: DATA, ..BatchReplies::default() }),
            Memory(MemoryMessage { worker: Some(1), payload: DATA }),
        ),
    ];
    check_frames("command-batches.txt", wrap(cases.concat(), NodeMessage::Batch));
}
