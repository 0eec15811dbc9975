//! Requests and their outcomes. Level 9 has only commands and replies, so everything else poses as one.
//!
//! ```text
//! [NUMBERED id] [GROUPS version] request
//!
//! request = command ...
//!         | ATTEMPT key waiter number command ... | JOIN waiter command ...
//!         | AWAIT waiter milliseconds | LEAVE waiter | RECALL waiter number
//!         | TXN payload
//!         | MOVING cursor count | KEYCOUNT | PULL key ... | COUNTSLOTS ranges
//! ```
//!
//! A rejection is an error with a fixed text, and a lock is an epoch that no range reaches. No-touch mode is a bit of the session.

use std::time::Duration;

use bytes::Bytes;
use keyval_messages::client::{self, CommandArgs, Reply, Request};
use keyval_messages::cross_range::REQUEST_NAME;
use keyval_messages::request::{
    BatchKind, BlockingStep, NotApplied, Outcome, RangeOperation, RangeRequest, RelayMessage, WaiterId,
};
use keyval_messages::response::{Rejection, Response};
use keyval_messages::write_id::WriteId;
use keyval_types::{Address, Incarnation, RangeId};

/// The texts by which a node of level 9 recognizes rejections. Unlike [`Rejection::text`], they must never change.
const REJECTIONS: [(Rejection, &str); 6] = [
    (Rejection::Relocated, "TRYAGAIN the keys are moving to another range; nothing was applied"),
    (Rejection::Stale, "TRYAGAIN the key groups have changed; nothing was applied in this range"),
    (
        Rejection::Escaped,
        "CROSSSLOT Script attempted to access a key outside the range of its declared keys, \
         and was rolled back; use the client port, or give all its keys one {hash tag} and declare one",
    ),
    (
        Rejection::Oversized,
        "ERR the values are too large to copy in one step, and no coordinator has taken the command; nothing was applied",
    ),
    (Rejection::DatabaseMoved, "TRYAGAIN databases.pin_zero has just changed; nothing was applied"),
    (
        Rejection::BehindFailure,
        "TRYAGAIN An earlier command of this pipeline timed out; nothing was applied, try again",
    ),
];

pub(super) fn encode(message: RelayMessage) -> client::RelayMessage {
    match message {
        RelayMessage::Carry { id, requests } => client::RelayMessage::Carry { id, requests: encode_requests(requests) },
        RelayMessage::Carried { id, from, outcomes } => {
            client::RelayMessage::Carried { id, from, outcomes: outcomes.into_iter().map(encode_outcome).collect() }
        }
    }
}

pub(super) fn decode(message: client::RelayMessage) -> RelayMessage {
    match message {
        client::RelayMessage::Carry { id, requests } => RelayMessage::Carry { id, requests: decode_requests(requests) },
        client::RelayMessage::Carried { id, from, outcomes } => {
            RelayMessage::Carried { id, from, outcomes: outcomes.into_iter().map(decode_outcome).collect() }
        }
    }
}

/// [`encode_request`] for each.
pub fn encode_requests(requests: Vec<RangeRequest>) -> Vec<Request> {
    requests.into_iter().map(encode_request).collect()
}

/// [`decode_request`] for each.
pub fn decode_requests(requests: Vec<Request>) -> Vec<RangeRequest> {
    requests.into_iter().map(decode_request).collect()
}

/// A request as a command.
pub fn encode_request(request: RangeRequest) -> Request {
    let RangeRequest { to, mut words, write, session, id, groups, is_no_touch, operation, spans_shard, .. } = request;
    let range = to.to_released();
    let mut header = Vec::new();
    if let Some(id) = id {
        header.extend([Bytes::from("NUMBERED"), Bytes::copy_from_slice(&id.to_bytes())]);
    }
    if groups > 0 {
        header.extend([Bytes::from("GROUPS"), Bytes::copy_from_slice(&groups.to_be_bytes())]);
    }
    if spans_shard {
        header.push(Bytes::from("SHARD"));
    }
    header.extend(header_of(operation, &words));
    if !header.is_empty() {
        words = header.into_iter().chain(words.iter().cloned()).collect();
    }
    Request { range, words, write, session: if is_no_touch { session | Request::NO_TOUCH } else { session } }
}

fn header_of(operation: RangeOperation, command: &[Bytes]) -> Vec<Bytes> {
    match operation {
        RangeOperation::Command | RangeOperation::RetiredOnce | RangeOperation::RetiredAged => Vec::new(),
        RangeOperation::Blocking(waiter, step) => {
            let waiter = Bytes::from(waiter.to_string());
            match step {
                // No head reads the key, so the command's first argument stands in for it.
                BlockingStep::Attempt(number) => {
                    vec!["ATTEMPT".into(), command.get(1).cloned().unwrap_or_default(), waiter, decimal(number)]
                }
                BlockingStep::Join | BlockingStep::JoinFor(_) => vec!["JOIN".into(), waiter],
                BlockingStep::Await(hold) => vec!["AWAIT".into(), waiter, decimal(hold.as_millis())],
                BlockingStep::Leave => vec!["LEAVE".into(), waiter],
                BlockingStep::Recall(number) => vec!["RECALL".into(), waiter, decimal(number)],
            }
        }
        RangeOperation::Participant(payload) => vec![REQUEST_NAME.into(), payload],
        RangeOperation::ListMoving { cursor, count } => vec!["MOVING".into(), decimal(cursor), decimal(count)],
        // Only the adapters of the released types see these four forms.
        RangeOperation::Search(payload) => vec!["SEARCH".into(), payload],
        RangeOperation::Log(payload) => vec!["LOG".into(), payload],
        RangeOperation::ReadMoving { groups } => vec!["READMOVING".into(), decimal(groups)],
        RangeOperation::Batch(kind, payload) => vec!["BATCH".into(), decimal(kind as u8), payload],
        RangeOperation::KeyCount => vec!["KEYCOUNT".into()],
        RangeOperation::Pull(keys) => std::iter::once("PULL".into()).chain(keys).collect(),
        RangeOperation::CountSlots(ranges) => {
            vec!["COUNTSLOTS".into(), ranges.iter().flat_map(|range| range.0.to_be_bytes()).collect()]
        }
    }
}

/// The inverse of [`encode_request`]. A malformed request stays a command, which no head knows.
pub fn decode_request(Request { range, words, write, session }: Request) -> RangeRequest {
    let id = prefix(&words, "NUMBERED").and_then(WriteId::from_bytes);
    let rest = &words[if id.is_some() { 2 } else { 0 }..];
    let groups = prefix(rest, "GROUPS").and_then(|version| Some(u64::from_be_bytes(version.try_into().ok()?)));
    let rest = &rest[if groups.is_some() { 2 } else { 0 }..];
    let spans_shard = prefix(rest, "SHARD").is_some();
    let rest = &rest[usize::from(spans_shard)..];
    let (operation, header) = operation_of(rest).unwrap_or_default();
    let rest = &rest[header..];
    let words: CommandArgs = if rest.len() == words.len() { words } else { rest.iter().cloned().collect() };
    // The session of an `AWAIT` is the complement of a client id, so its high bits mean nothing.
    let is_await = matches!(operation, RangeOperation::Blocking(_, BlockingStep::Await(_)));
    let is_no_touch = session & Request::NO_TOUCH != 0 && !is_await;
    let session = if is_no_touch { session & !Request::NO_TOUCH } else { session };
    RangeRequest {
        to: Address::from_released(range),
        following: 0,
        run_digest: 0,
        visible_ranges: None,
        words,
        write,
        session,
        id,
        groups: groups.unwrap_or(0),
        is_no_touch,
        operation,
        spans_shard,
    }
}

fn prefix<'a>(words: &'a [Bytes], name: &str) -> Option<&'a [u8]> {
    words.get(1).filter(|_| words[0] == name).map(|value| &value[..])
}

/// The operation of a request that is no command, and the number of arguments that encode it.
fn operation_of(words: &[Bytes]) -> Option<(RangeOperation, usize)> {
    let blocking = |waiter: &[u8], step, header| Some((RangeOperation::Blocking(waiter_of(waiter)?, step), header));
    let (name, rest) = words.split_first()?;
    match (&name[..], rest) {
        (b"ATTEMPT", [_, waiter, number, ..]) => blocking(waiter, BlockingStep::Attempt(parse(number)?), 4),
        (b"JOIN", [waiter, ..]) => blocking(waiter, BlockingStep::Join, 2),
        (b"AWAIT", [waiter, ms]) => blocking(waiter, BlockingStep::Await(Duration::from_millis(parse(ms)?)), 3),
        (b"LEAVE", [waiter]) => blocking(waiter, BlockingStep::Leave, 2),
        (b"RECALL", [waiter, number]) => blocking(waiter, BlockingStep::Recall(parse(number)?), 3),
        (REQUEST_NAME, [payload]) => Some((RangeOperation::Participant(payload.clone()), 2)),
        (b"MOVING", [cursor, count]) => {
            Some((RangeOperation::ListMoving { cursor: parse(cursor)?, count: parse(count)? }, 3))
        }
        (b"BATCH", [kind, payload]) => {
            Some((RangeOperation::Batch(*BatchKind::ALL.get(parse::<usize>(kind)?)?, payload.clone()), 3))
        }
        (b"READMOVING", [groups, ..]) => Some((RangeOperation::ReadMoving { groups: parse(groups)? }, 2)),
        (b"SEARCH", [payload]) => Some((RangeOperation::Search(payload.clone()), 2)),
        (b"LOG", [payload]) => Some((RangeOperation::Log(payload.clone()), 2)),
        (b"KEYCOUNT", []) => Some((RangeOperation::KeyCount, 1)),
        (b"PULL", keys) => Some((RangeOperation::Pull(keys.to_vec()), words.len())),
        (b"COUNTSLOTS", [ranges]) => {
            let ranges = ranges.as_chunks().0.iter().map(|range| RangeId(u16::from_be_bytes(*range)));
            Some((RangeOperation::CountSlots(ranges.collect()), 2))
        }
        _ => None,
    }
}

fn waiter_of(text: &[u8]) -> Option<WaiterId> {
    let mut parts = text.split(|byte| *byte == b'-').map(parse);
    Some(WaiterId { incarnation: Incarnation(parts.next()??), client: parts.next()??, first_attempt: parts.next()?? })
}

fn decimal(number: impl ToString) -> Bytes {
    number.to_string().into()
}

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// An outcome in its released form.
pub fn encode_outcome(outcome: Outcome) -> client::Outcome {
    match outcome {
        Outcome::Replied(reply) => client::Outcome::Replied(encode_response(reply.into())),
        Outcome::Rejected(rejection) => client::Outcome::Replied(encode_response(rejection.into())),
        Outcome::Uncertain => client::Outcome::Uncertain,
        Outcome::NotApplied(why) => client::Outcome::NotApplied(match why {
            NotApplied::NotHead(epoch) => client::NotApplied::NotHead(epoch),
            NotApplied::Held => client::NotApplied::Held,
            NotApplied::Busy => client::NotApplied::Busy,
            NotApplied::Locked => client::NotApplied::LOCKED,
            NotApplied::LockedNoRoom => client::NotApplied::LOCKED_NO_ROOM,
        }),
    }
}

/// The inverse of [`encode_outcome`].
pub fn decode_outcome(outcome: client::Outcome) -> Outcome {
    match outcome {
        client::Outcome::Replied(reply) => decode_response(reply).into(),
        client::Outcome::Uncertain => Outcome::Uncertain,
        client::Outcome::NotApplied(why) => Outcome::NotApplied(match why {
            client::NotApplied::LOCKED => NotApplied::Locked,
            client::NotApplied::LOCKED_NO_ROOM => NotApplied::LockedNoRoom,
            client::NotApplied::NotHead(epoch) => NotApplied::NotHead(epoch),
            client::NotApplied::Held => NotApplied::Held,
            client::NotApplied::Busy => NotApplied::Busy,
        }),
    }
}

/// A response as a reply. A script's error that would read as a rejection gets a full stop.
pub fn encode_response(response: Response) -> Reply {
    match response {
        Response::Reply(Reply::Error(text)) if rejection_of(&text).is_some() => Reply::error(format!("{text}.")),
        Response::Reply(reply) => reply,
        Response::Rejected(rejection) => {
            let known = REJECTIONS.iter().find(|(known, _)| *known == rejection);
            Reply::error(known.map_or(rejection.text(), |(_, text)| text))
        }
    }
}

/// The inverse of [`encode_response`].
pub fn decode_response(reply: Reply) -> Response {
    let rejection = if let Reply::Error(text) = &reply { rejection_of(text) } else { None };
    rejection.map_or(Response::Reply(reply), Response::Rejected)
}

fn rejection_of(text: &str) -> Option<Rejection> {
    REJECTIONS.iter().find(|(_, known)| *known == text).map(|(rejection, _)| *rejection)
}

#[cfg(test)]
mod tests {
    use keyval_messages::write_id::{Attempt, Sender};
    use keyval_types::{Epoch, NodeId, Version};

    use super::*;

    fn words(line: &str) -> CommandArgs {
        line.split_whitespace().map(|word| Bytes::from(word.to_owned())).collect()
    }

    #[test]
    fn each_operation_is_the_command_that_level_9_knows() {
        let waiter = WaiterId { incarnation: Incarnation(1), client: 7, first_attempt: 2 };
        let blocking = |step| RangeOperation::Blocking(waiter, step);
        for (operation, command, expected) in [
            (RangeOperation::Command, "GET k", "GET k"),
            (blocking(BlockingStep::Attempt(4)), "BLPOP k 0", "ATTEMPT k 1-7-2 4 BLPOP k 0"),
            (blocking(BlockingStep::Join), "BLPOP k 0", "JOIN 1-7-2 BLPOP k 0"),
            (blocking(BlockingStep::Await(Duration::from_secs(2))), "", "AWAIT 1-7-2 2000"),
            (blocking(BlockingStep::Leave), "", "LEAVE 1-7-2"),
            (blocking(BlockingStep::Recall(4)), "", "RECALL 1-7-2 4"),
            (RangeOperation::Participant("payload".into()), "", "TXN payload"),
            (RangeOperation::ListMoving { cursor: 256, count: 100 }, "", "MOVING 256 100"),
            (RangeOperation::KeyCount, "", "KEYCOUNT"),
            (RangeOperation::Pull(words("a b").to_vec()), "", "PULL a b"),
            (RangeOperation::CountSlots(vec![RangeId(1), RangeId(258)]), "", "COUNTSLOTS \0\x01\x01\x02"),
        ] {
            let request = RangeRequest::new(RangeId(3), operation, words(command), false);
            assert_eq!(encode_request(request.clone()).words, words(expected));
            assert_eq!(decode_request(encode_request(request.clone())), request);
        }
    }

    #[test]
    fn the_id_and_the_version_of_the_groups_precede_a_request() {
        let sender = Sender::router(NodeId(1), Incarnation(2), 0);
        let id = WriteId { sender, number: 9, low_water: 4, version: Version(6), attempt: Attempt::First };
        let plain = RangeRequest::command(RangeId(3), words("FLUSHDB"), true);
        let request = RangeRequest { id: Some(id), groups: 7, session: 5, is_no_touch: true, ..plain };
        let for_shard = RangeRequest { spans_shard: true, ..request.clone() };
        assert_eq!(decode_request(encode_request(for_shard.clone())), for_shard);
        let encoded = encode_request(request.clone());
        let expected: [&[u8]; 5] = [b"NUMBERED", &id.to_bytes(), b"GROUPS", &7_u64.to_be_bytes(), b"FLUSHDB"];
        assert_eq!(encoded.words[..], expected);
        assert_eq!(encoded.session, 5 | 1 << 62);
        assert_eq!(decode_request(encoded), request);
    }

    #[test]
    fn a_malformed_request_stays_a_command() {
        for line in ["NUMBERED x GET k", "GROUPS x DBSIZE", "ONCE x EXEC", "AWAIT 1-2 5", "MOVING a 1", "TXN"] {
            let request = Request { range: RangeId(0), words: words(line), write: false, session: 0 };
            assert_eq!(decode_request(request.clone()), request.into());
        }
    }

    #[test]
    fn every_outcome_survives_and_no_error_becomes_a_rejection() {
        let refusals = [NotApplied::NotHead(Epoch(3)), NotApplied::Held, NotApplied::Locked, NotApplied::LockedNoRoom];
        let rejections = REJECTIONS.map(|(rejection, _)| Outcome::Rejected(rejection));
        for outcome in refusals.map(Outcome::NotApplied).into_iter().chain(rejections) {
            assert_eq!(decode_outcome(encode_outcome(outcome.clone())), outcome);
        }
        for (_, text) in REJECTIONS {
            let imitation = decode_response(encode_response(Reply::error(text).into()));
            assert_eq!(imitation, Reply::error(format!("{text}.")).into());
        }
    }
}
