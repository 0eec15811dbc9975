//! The validation of the replies that a peer sends.

use bytes::Bytes;
use keyval_types::Database;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::bundle::Settings;

fn waiting(count: usize) -> Bundle {
    let settings =
        Settings { protocol: Protocol::Resp2, replica_reads: false, database: Database::ZERO, counts_lookups: false };
    let mut bundle = Bundle::new(settings, Bytes::new(), (count, 0));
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
