//! The validation of the replies that a peer sends, and the replies of this node's own tails.

use bytes::Bytes;
use keyval_types::{Database, Incarnation, RangeId};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::bundle::Settings;

fn waiting(count: usize) -> Bundle {
    let settings = Settings {
        protocol: Protocol::Resp2,
        replica_reads: false,
        database: Database::ZERO,
        spans_shards: true,
        counts_lookups: false,
    };
    let mut bundle = Bundle::new(settings, Bytes::new());
    bundle.answers.resize_with(count, || (Answer::Waiting, Cost::default()));
    bundle
}

fn part(positions: &[u8], lengths: &[u32], encoded: &str, values: usize) -> BatchReplies {
    BatchReplies {
        id: 1,
        positions: positions.to_vec().into(),
        replies: lengths.iter().map(|length| ReplyInfo { length: *length, ..ReplyInfo::default() }).collect(),
        encoded: encoded.to_owned().into(),
        values: vec![Reply::error("ERR no"); values],
    }
}

fn shown(bundle: &Bundle) -> Vec<String> {
    let show = |(answer, _): &(Answer, Cost)| match answer {
        Answer::Encoded(span) => String::from_utf8_lossy(&bundle.encoded[span.clone()]).trim_end().to_owned(),
        Answer::Value(_) => "value".into(),
        Answer::Waiting => "waiting".into(),
        Answer::Declined => "declined".into(),
    };
    bundle.answers.iter().map(show).collect()
}

#[test]
fn the_parts_of_several_workers_are_merged_in_command_order() {
    let mut bundle = waiting(5);
    assert_eq!(take_replies(&mut bundle, part(&[1, 2, 4], &[4, 0], ":1\r\n", 1)), Some(3));
    assert_eq!(shown(&bundle), ["waiting", ":1", "value", "waiting", "declined"]);
    assert_eq!(take_replies(&mut bundle, part(&[0, 3], &[4, 5], ":0\r\n+OK\r\n", 0)), Some(2));
    assert_eq!(shown(&bundle), [":0", ":1", "value", "+OK", "declined"]);
    assert_eq!(take_replies(&mut bundle, part(&[3], &[], "", 0)), None, "a command is answered once");
}

#[test]
fn invalid_replies_change_nothing() {
    for (what, part) in [
        ("too many replies", part(&[], &[4, 4, 4], ":1\r\n:2\r\n:3\r\n", 0)),
        ("a position past the end", part(&[2], &[], "", 0)),
        ("a repeated position", part(&[1, 1], &[], "", 0)),
        ("too few bytes", part(&[], &[4, 4], ":1\r\n", 0)),
        ("too many bytes", part(&[], &[4], ":1\r\n:2\r\n", 0)),
        ("a cut inside a reply", part(&[], &[3, 5], ":1\r\n:2\r\n", 0)),
        ("a missing value", part(&[], &[0], "", 0)),
        ("an extra value", part(&[], &[], "", 1)),
    ] {
        let mut bundle = waiting(2);
        assert_eq!(take_replies(&mut bundle, part), None, "{what}");
        assert_eq!(shown(&bundle), ["waiting", "waiting"], "{what}");
    }
}

#[test]
fn a_write_returns_once_with_the_reply_of_its_tail_or_else_as_lost() {
    let (incarnation, range, version) = (Incarnation(1), RangeId(0), Version(1));
    let config = Config { me: NodeId(1), incarnation, worker: 2, workers: 3, park: Duration::from_secs(1) };
    let (mut forwarded, head) = (Forwarded::new(config), Peer { node: NodeId(2), incarnation });
    for (number, reply, answer, loss) in
        [(1, Some(Reply::ok()), "value", None), (2, None, "waiting", Some(Loss::TailSilent))]
    {
        let mut bundle = waiting(1);
        (bundle.contents.count, bundle.own_tail) = (1, Some(OwnTail { range, number, version }));
        let batch = forwarded.forward((number, bundle), head, Instant(0), version);
        assert_eq!(sender_of(batch.id, config.workers), config.worker);

        let from_tail = TailReply { range, worker: config.worker, number, reply };
        assert!(forwarded.on_tail_reply(TailReply { number: u64::MAX, ..from_tail.clone() }).is_none());
        let returned = forwarded.on_tail_reply(from_tail.clone()).expect("the write is outstanding");
        assert_eq!((returned.to, returned.bundle.loss), (number, loss));
        assert_eq!(shown(&returned.bundle), [answer]);
        assert!(forwarded.on_tail_reply(from_tail).is_none() && forwarded.is_empty());
    }
}

proptest! {
    #[test]
    fn any_parts_answer_each_command_at_most_once(
        parts in vec((vec(0..5_u8, 0..3), vec(select(&[0, 4, 9, u32::MAX][..]), 0..3), 0..3_usize, 0..2_usize), 0..30),
    ) {
        let (mut bundle, mut answered) = (waiting(4), 0);
        for (positions, lengths, encoded, values) in parts {
            answered += take_replies(&mut bundle, part(&positions, &lengths, &":1\r\n".repeat(encoded), values)).unwrap_or(0);
            prop_assert_eq!(shown(&bundle).iter().filter(|answer| *answer != "waiting").count(), answered);
        }
    }
}
