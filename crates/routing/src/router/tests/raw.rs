//! Tests of how raw commands share messages, and of what happens to those that get no reply.

use bytes::Bytes;
use keyval_dictionary::spread::Spread;
use keyval_engine::commands::{Args, Call};
use keyval_messages::batch::CommandBatch;
use keyval_messages::batch::{BatchReplies, ReplyInfo};
use keyval_resp::Protocol;
use keyval_types::{Database, RangeId, ShardId};

use super::*;
use crate::router::raw::ClientOptions;
use crate::router::raw::{RawCommands, RawReply};

const CLIENT: ClientOptions = ClientOptions {
    protocol: Protocol::Resp2,
    database: Database::ZERO,
    is_on_client_port: true,
    replica_reads: false,
};

const IN_DOUBT: Option<Attempt> = Some(Attempt::InDoubt(Generation(1)));

impl Case {
    /// Submits a list for each session. `w` stands for a write and `r` for a read, all in range 0.
    fn queue(&mut self, sessions: &[&str]) -> Vec<Effect> {
        self.queue_changed(sessions, |_| {})
    }

    fn queue_changed(&mut self, sessions: &[&str], change: impl Fn(&mut RawCommands)) -> Vec<Effect> {
        let dictionary = &self.router.adoption.as_ref().unwrap().published.dictionary;
        let list = |(session, commands): (u64, &&str)| {
            let mut list = RawCommands::new(dictionary.clone(), ShardId::starting_at(RangeId(0)), CLIENT, self.now);
            list.session = session;
            for (place, kind) in (0..).zip(commands.chars()) {
                let name = if kind == 'w' { "DEL" } else { "GET" };
                let arguments = [name.as_bytes(), b"k"];
                let encoded = format!("*2\r\n$3\r\n{name}\r\n$1\r\nk\r\n");
                let call = Call::new(Args(&arguments)).unwrap();
                list.push(call, RangeId(0), kind == 'w', place, None, |bytes| bytes.extend(encoded.bytes()));
            }
            change(&mut list);
            Box::new(list)
        };
        let lists = (1..).zip(sessions).map(list).collect();
        self.step(Input::Raw(RawInput::Submit(lists)))
    }

    fn reply(&mut self, replies: BatchReplies) -> Vec<Effect> {
        self.step(Input::Raw(RawInput::Replies(Some(TWO), replies)))
    }

    fn is_idle(&self) -> bool {
        self.router.batches.is_empty() && self.router.sent.is_empty()
    }
}

/// `OK` for the first `count` commands of a message.
fn oks(id: u64, count: usize) -> BatchReplies {
    let replies = vec![ReplyInfo { length: 5, nanos: 0, lookups: (0, 0) }; count];
    BatchReplies { id, positions: Bytes::new(), replies, encoded: "+OK\r\n".repeat(count).into(), values: Vec::new() }
}

fn messages<'a>(effects: &'a [Effect]) -> Vec<&'a CommandBatch> {
    let message = |effect: &'a Effect| match effect {
        Effect::Raw(RawEffect::Send(_, batch) | RawEffect::Execute(_, _, batch)) => Some(batch),
        _ => None,
    };
    effects.iter().filter_map(message).collect()
}

/// The session of each returned list, and the first words of its replies.
fn returned(effects: &[Effect]) -> Vec<String> {
    let word = |reply: &Option<RawReply>| match reply.as_ref().unwrap() {
        RawReply::Kept => "kept".into(),
        RawReply::Encoded(bytes) => String::from_utf8_lossy(&bytes[1..bytes.len() - 2]).into_owned(),
        RawReply::Value(response) => text(response).split(' ').next().unwrap().to_owned(),
    };
    let describe = |effect: &Effect| {
        let Effect::Raw(RawEffect::Answered(list)) = effect else { return None };
        let words: Vec<String> = list.commands.iter().map(|command| word(&command.reply)).collect();
        Some(format!("{}: {}", list.session, words.join(" ")))
    };
    effects.iter().filter_map(describe).collect()
}

fn attempts(effects: &[Effect]) -> Vec<Option<Attempt>> {
    ids(effects).into_iter().map(|id| id.map(|id| id.attempt)).collect()
}

#[test]
fn sessions_share_a_message_but_reads_do_not_wait_for_the_writes_of_others() {
    let mut case = Case::new(Some(TWO));
    let effects = case.queue(&["w", "r", "rw", "rr"]);
    let [reads, writes] = messages(&effects)[..] else { panic!("{effects:?}") };
    assert!(reads.numbering.is_none() && writes.numbering.is_some());
    assert_eq!(returned(&case.reply(oks(reads.id, 3))), ["2: OK", "4: OK OK"]);
    assert_eq!(returned(&case.reply(oks(writes.id, 3))), ["1: OK", "3: OK OK"]);
    assert!(case.is_idle());
}

#[test]
fn declined_commands_become_requests_and_end_the_sharing_for_a_while() {
    let mut case = Case::new(Some(TWO));
    case.queue(&["w", "www"]);
    let effects = case.reply(oks(1, 2));
    assert_eq!(returned(&effects), ["1: OK"]);
    assert_eq!(sent(&effects), [(Some(TWO), 2, 2)]);
    assert_eq!(attempts(&effects), [Some(Attempt::First); 2]);
    assert_eq!(returned(&case.carried(TWO, 2, vec![ok(), ok()])), ["2: OK OK OK"]);
    assert_eq!(messages(&case.queue(&["r", "r"])).len(), 2);
    case.until(case.now + Duration::from_millis(500));
    assert_eq!(messages(&case.queue(&["r", "r"])).len(), 1);
}

#[test]
fn lost_commands_are_resent_in_order_under_their_numbers() {
    let mut case = Case::new(Some(TWO));
    let effects = case.queue(&["rwr"]);
    let first = messages(&effects)[0].numbering.unwrap().first;
    let effects = case.step(Input::Raw(RawInput::LinkDown(TWO)));
    assert_eq!(attempts(&effects), [IN_DOUBT, IN_DOUBT, None], "only the last read may see every write");
    let numbers: Vec<u64> = ids(&effects).into_iter().flatten().map(|id| id.number).collect();
    assert_eq!(numbers, [first.number, first.number + 1]);
    let later = case.queue(&["w"]);
    assert!(messages(&later)[0].numbering.unwrap().first.low_water <= first.number, "the replies are still needed");
    assert_eq!(case.reply(oks(1, 3)), [], "late replies are ignored");
    assert_eq!(returned(&case.carried(TWO, 2, vec![ok(); 3])), ["1: OK OK OK"]);
}

#[test]
fn a_read_follows_a_new_head_at_once() {
    let mut case = Case::new(Some(TWO));
    case.queue(&["r"]);
    assert_eq!(sent(&case.step(adopt(dictionary(2, Some(THREE))))), [(Some(THREE), 2, 1)]);
}

#[test]
fn a_write_without_a_reply_is_uncertain_in_the_end() {
    let mut case = Case::new(Some(TWO));
    case.queue(&["wr"]);
    assert_eq!(returned(&case.until(case.now + PARK * 4)), ["1: UNCERTAIN TRYAGAIN"]);
    assert!(case.is_idle());
}

#[test]
fn a_write_that_was_never_sent_is_not_in_doubt() {
    let mut case = Case::new(Some(TWO));
    case.queue(&["w"]);
    assert_eq!(attempts(&case.step(Input::NotSent { peer: TWO, id: 1 })), [Some(Attempt::First)]);
}

#[test]
fn invalid_replies_are_reported_and_count_as_lost() {
    let too_many = oks(1, 2);
    let cut_short = BatchReplies { encoded: "+OK\r".into(), ..oks(1, 1) };
    let unframed = BatchReplies { encoded: "+OKAY".into(), ..oks(1, 1) };
    let with_extra_value = BatchReplies { values: vec![Reply::ok()], ..oks(1, 1) };
    for replies in [too_many, cut_short, unframed, with_extra_value] {
        let mut case = Case::new(Some(TWO));
        case.queue(&["w"]);
        assert_eq!(case.step(Input::Raw(RawInput::Replies(Some(THREE), oks(1, 1)))), [], "it was not sent there");
        let effects = case.reply(replies);
        assert!(effects.contains(&Effect::Raw(RawEffect::InvalidReplies(TWO))));
        assert_eq!(attempts(&effects), [IN_DOUBT]);
    }
}

#[test]
fn replies_in_parts_are_invalid_and_count_as_lost() {
    let mut case = Case::new(Some(TWO));
    case.queue(&["ww"]);
    let effects = case.reply(BatchReplies { positions: vec![1].into(), ..oks(1, 1) });
    assert!(effects.contains(&Effect::Raw(RawEffect::InvalidReplies(TWO))));
    assert_eq!(attempts(&effects), [IN_DOUBT; 2]);
}

#[test]
fn a_direct_write_is_resent_as_a_request_under_the_id_of_its_session() {
    let mut case = Case::new(Some(TWO));
    let effects = case.queue_changed(&["w"], |list| {
        list.were_direct = true;
        list.first_id = Some(WriteId { attempt: Attempt::First, ..lost_id(4) });
        list.commands[0].number = Some(5);
    });
    let [Some(id)] = ids(&effects)[..] else { panic!("{effects:?}") };
    assert_eq!((id.sender, id.number, Some(id.attempt)), (lost_id(4).sender, 5, IN_DOUBT));
}

#[test]
fn the_declined_commands_of_a_shard_stay_in_order_because_they_go_to_one_range() {
    let mut case = Case::new(None);
    let settings = MeshSettings { ranges: RANGES, ..MeshSettings::default() };
    let packed = Dictionary::bootstrap(MeshId(7), settings, descriptor(ME)).founded_with(Spread::Never);
    case.router = Router::new(case.router.config);
    case.step(adopt(packed));
    case.queue_changed(&["ww"], |list| list.commands[1].range = RangeId(5));
    let effects = case.step(Input::Raw(RawInput::Replies(None, oks(1, 0))));
    let [Effect::Local { requests, .. }] = &effects[..] else { panic!("{effects:?}") };
    let addresses: Vec<_> = requests.iter().map(|request| (request.range(), request.spans_shard)).collect();
    assert_eq!(addresses, [(RangeId(0), false), (RangeId(0), true)]);
}

#[test]
fn a_write_for_another_worker_waits_as_long_as_its_store_may_take() {
    let mut case = Case::new(Some(ME));
    let store_timeout = PARK + 2 * MeshSettings::default().timing.failure_timeout;
    case.queue(&["w"]);
    assert_eq!(case.until(case.now + (store_timeout + GRACE - Duration::from_millis(1))), []);
    assert_eq!(returned(&case.until(case.now + Duration::from_millis(1))), ["1: UNCERTAIN"]);
}

/// A packed mesh, in which a session has queued a write for a sharded range and then one for a pinned range.
fn two_series(change: impl Fn(&mut RawCommands)) -> (Case, Vec<Effect>) {
    let mut case = Case::new(None);
    let settings = MeshSettings { ranges: RANGES, ..MeshSettings::default() };
    let mut packed = Dictionary::bootstrap(MeshId(7), settings, descriptor(ME)).founded_with(Spread::Never);
    packed.chains.push(chain(Some(ME), 1));
    case.router = Router::new(case.router.config);
    case.step(adopt(packed));
    let effects = case.queue_changed(&["ww"], |list| {
        list.commands[1].range = RangeId(RANGES);
        change(list);
    });
    (case, effects)
}

fn stored(ticket: u64, outcome: Outcome) -> Input {
    Input::Outcomes { ticket, from: 0, outcomes: vec![outcome] }
}

#[test]
fn a_declined_command_for_another_database_is_sent_when_the_series_before_it_is_answered() {
    let (mut case, _) = two_series(|_| {});
    assert_eq!(sent(&case.step(Input::Raw(RawInput::Replies(None, oks(1, 0))))), [(None, 2, 1)]);
    assert_eq!(sent(&case.step(stored(2, ok()))), [(None, 3, 1)]);
    assert_eq!(returned(&case.step(stored(3, ok()))), ["1: OK OK"]);
    assert!(case.is_idle());
}

#[test]
fn the_series_behind_a_failed_one_is_refused() {
    let (mut case, _) = two_series(|_| {});
    case.step(Input::Raw(RawInput::Replies(None, oks(1, 0))));
    assert_eq!(returned(&case.step(stored(2, Outcome::Replied(errors::try_again())))), ["1: TRYAGAIN TRYAGAIN"]);
    assert!(case.is_idle());
}

#[test]
fn a_write_in_doubt_behind_a_failed_series_is_uncertain() {
    let (mut case, effects) = two_series(|list| {
        list.were_direct = true;
        list.first_id = Some(WriteId { attempt: Attempt::First, ..lost_id(4) });
        list.commands[0].number = Some(4);
        list.commands[1].number = Some(5);
    });
    assert_eq!(sent(&effects), [(None, 1, 1)]);
    assert_eq!(returned(&case.step(stored(1, Outcome::Replied(errors::try_again())))), ["1: UNCERTAIN UNCERTAIN"]);
    assert!(case.is_idle());
}

#[test]
fn an_escaped_script_waits_for_an_earlier_command_of_its_connection_in_another_shard() {
    let mut case = Case::new(Some(TWO));
    case.router = case.router.with_diversion(Arc::default());
    case.queue_changed(&["w", "w"], |list| {
        if list.session == 2 {
            let script = [b"EVAL".as_slice(), b"return 1", b"1", b"k"];
            let encoded = b"*4\r\n$4\r\nEVAL\r\n$8\r\nreturn 1\r\n$1\r\n1\r\n$1\r\nk\r\n";
            list.clear();
            list.session = 1;
            list.shard = ShardId::starting_at(RangeId(1));
            list.push(Call::new(Args(&script)).unwrap(), RangeId(1), true, 1, None, |bytes| {
                bytes.extend_from_slice(encoded)
            });
        }
    });
    assert_eq!(sent(&case.reply(oks(2, 0))), [(Some(TWO), 3, 1)]);
    case.carried(TWO, 3, vec![Outcome::Rejected(Rejection::Escaped)]);
    assert!(!case.router.has_runs());
    assert_eq!(returned(&case.reply(oks(1, 1))), ["1: OK"]);
    assert!(case.router.has_runs());
}
