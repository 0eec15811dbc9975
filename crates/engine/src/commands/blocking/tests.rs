//! Timeouts, and the forms of the requests.

use keyval_messages::client::Reply;

use super::*;
use crate::commands::Args;

#[test]
fn only_a_call_with_a_valid_timeout_may_block() {
    for (line, ms) in [
        ("BLPOP a b 2", Some(2_000)),
        ("BLPOP a 0", Some(0)),
        ("BRPOPLPUSH a b 0.0001", Some(1)),
        ("BZMPOP 1.5 1 a MIN", Some(1_500)),
        ("XREAD COUNT 1 BLOCK 7 STREAMS a $", Some(7)),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS a >", Some(0)),
        ("XREAD STREAMS BLOCK 7", None),
        ("BLPOP a -1", None),
        ("BLPOP a inf", None),
        ("BLPOP a nan", None),
        ("LPOP a 1", None),
    ] {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let call = Call::new(Args(&args)).expect("a data command");
        assert_eq!(call.timeout(1), ms.map(Duration::from_millis), "{line}");
        assert_eq!(call.routing_key().is_none(), ms.is_some(), "{line} and the fast path");
    }
}

#[test]
fn replies_parse_to_what_they_were_made_from() {
    for reply in [
        BlockingReply::Result(Reply::Array(vec![Reply::text("BLOCKED"), Reply::text("WOKEN")])),
        BlockingReply::Blocked(vec!["1-0".into()]),
        BlockingReply::Presumed,
        BlockingReply::Woken,
        BlockingReply::Idle,
    ] {
        assert_eq!(BlockingReply::from(Reply::from(reply.clone())), reply);
    }
}

#[test]
fn a_supply_does_not_change_what_else_the_reply_says() {
    for supply in [Supply::Empty, Supply::WrongType, Supply::Share(0), Supply::Share(u32::MAX)] {
        let reply = supply.reply(vec!["1-0".into()]);
        assert_eq!(Supply::of(&reply), Some(supply));
        assert_eq!(BlockingReply::from(reply), BlockingReply::Blocked(vec!["1-0".into()]));
    }
}
