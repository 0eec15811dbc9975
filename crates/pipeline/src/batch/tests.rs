//! The order of replies, the size of the output, and the stages and refusals of requests.

use std::sync::Arc;
use std::time::Duration;

use keyval_dictionary::spread::Spread;
use keyval_engine::commands::KeyMap;
use keyval_engine::commands::Precedence;
use keyval_engine::commands::groups::group_range;
use keyval_store::direct::ClientOptions;
use keyval_store::router::raw::RawReply;
use keyval_store::store::Config;
use keyval_types::{Address, Database, Incarnation, Instant, NodeId, RangeId, ShardId};

use super::requests::MAX_SUBMITTED_ARGUMENTS;
use super::*;
use crate::shards::tests::founded;
use crate::worker::WorkerState;

impl Batch {
    fn add_single_range(&mut self, protocol: Protocol, request: RangeRequest) {
        self.add_request(protocol, request, (Database::ZERO, KeyMap::Sharded(16).into()), |_| true);
    }
}

fn request(write: bool) -> RangeRequest {
    RangeRequest::command(RangeId(1), vec!["word".into()].into(), write)
}

fn written(batch: &mut Batch) -> String {
    let mut output = BytesMut::new();
    assert!(!batch.write(&mut output, usize::MAX, |_| {}));
    String::from_utf8(output.to_vec()).expect("text")
}

#[test]
fn replies_leave_in_the_order_of_the_commands() {
    let mut batch = Batch::new(Ordering::Slot);
    batch.add_single_range(Protocol::Resp2, request(false));
    batch.ready(Protocol::Resp2, Reply::Integer(2));
    let later = batch.add_pending(Protocol::Resp2);
    batch.add_single_range(Protocol::Resp2, request(false));
    assert_eq!(batch.take_requests().map(|all| all.len()), Some(2));
    batch.answer(1, Reply::Integer(4));
    batch.answer_later(later, Reply::Integer(3));
    assert_eq!(written(&mut batch), "");
    batch.answer(0, Reply::Integer(1));
    assert_eq!(written(&mut batch), ":1\r\n:2\r\n:3\r\n:4\r\n");
    assert!(batch.is_done());
}

#[test]
fn ready_replies_at_the_front_do_not_wait_for_later_ones() {
    let mut batch = Batch::new(Ordering::Slot);
    batch.ready(Protocol::Resp2, Reply::Integer(1));
    batch.add_single_range(Protocol::Resp2, request(false));
    batch.ready(Protocol::Resp3, Reply::Null);
    batch.take_requests();
    assert_eq!(written(&mut batch), ":1\r\n");
    batch.answer(0, Reply::Null);
    assert_eq!(written(&mut batch), "$-1\r\n_\r\n");
}

#[test]
fn writing_stops_at_the_output_limit() {
    let mut batch = Batch::new(Ordering::Slot);
    (1..=3).for_each(|number| batch.ready(Protocol::Resp2, Reply::Integer(number)));
    let mut output = BytesMut::new();
    assert!(batch.write(&mut output, 5, |_| {}));
    assert_eq!((&output[..], batch.slots.len()), (&b":1\r\n:2\r\n"[..], 1));
    output.clear();
    assert!(!batch.write(&mut output, 5, |_| {}));
    assert_eq!((&output[..], batch.is_done()), (&b":3\r\n"[..], true));
    batch.ready(Protocol::Resp2, Reply::Array(vec![Reply::text("four"), Reply::Null]));
    assert_eq!(batch.unwritten_bytes(), 4);
}

#[test]
fn a_large_batch_is_submitted_in_parts_one_at_a_time() {
    let mut batch = Batch::new(Ordering::Slot);
    for words in [MAX_SUBMITTED_ARGUMENTS / 2, MAX_SUBMITTED_ARGUMENTS / 2, MAX_SUBMITTED_ARGUMENTS + 1, 1] {
        batch.add_single_range(
            Protocol::Resp2,
            RangeRequest { words: vec!["word".into(); words].into(), ..request(true) },
        );
    }
    for (first, count) in [(0, 2), (2, 1), (3, 1)] {
        assert_eq!(batch.take_requests().map(|all| all.len()), Some(count as usize));
        for place in (0..count).rev() {
            assert_eq!(batch.take_requests(), None);
            batch.answer(place, Reply::Integer((first + place).into()));
        }
    }
    assert_eq!(written(&mut batch), ":0\r\n:1\r\n:2\r\n:3\r\n");
}

#[test]
fn unsent_requests_are_refused_after_a_timeout() {
    let mut batch = Batch::new(Ordering::Slot);
    for _ in 0..3 {
        batch.add_single_range(
            Protocol::Resp2,
            RangeRequest { words: vec!["word".into(); MAX_SUBMITTED_ARGUMENTS].into(), ..request(true) },
        );
    }
    batch.take_requests();
    batch.answer(0, errors::uncertain());
    assert_eq!(batch.take_requests(), None);
    let encoded_replies = written(&mut batch);
    assert_eq!(
        encoded_replies.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>(),
        ["-UNCERTAIN", "-TRYAGAIN", "-TRYAGAIN"]
    );
    assert!(batch.is_done());
}

#[test]
fn an_array_is_written_only_up_to_the_output_limit() {
    let (mut batch, mut output) = (Batch::new(Ordering::Slot), BytesMut::new());
    batch.ready(Protocol::Resp2, Reply::Array(vec![Reply::text("a"), Reply::text("bc"), Reply::Null]));
    assert!(batch.write(&mut output, 5, |_| {}));
    assert_eq!((&output[..], batch.unwritten_bytes()), (&b"*3\r\n$1\r\na\r\n"[..], 2));
    assert_eq!(written(&mut batch), "$2\r\nbc\r\n$-1\r\n");
}

#[test]
fn writing_long_values_in_chunks_gives_the_same_bytes() {
    let value = |length: usize| Reply::bulk((0..length).map(|at| (at % 251) as u8).collect::<Vec<_>>());
    let list = Reply::Array(vec![value(CHUNK_BYTES + 1), Reply::Null, value(3 * CHUNK_BYTES), value(CHUNK_BYTES)]);
    let (mut batch, mut whole) = (Batch::new(Ordering::Slot), BytesMut::new());
    for reply in [value(4 * CHUNK_BYTES), list, value(2 * CHUNK_BYTES - 1), Reply::ok()] {
        resp::encode(&reply, Protocol::Resp2, &mut whole);
        batch.ready(Protocol::Resp2, reply);
    }
    let mut encoded_replies = Vec::new();
    while !batch.is_done() {
        let mut output = BytesMut::new();
        batch.write(&mut output, 100, |_| {});
        assert!(output.len() < CHUNK_BYTES + 200, "{}", output.len());
        encoded_replies.extend_from_slice(&output);
    }
    assert!(encoded_replies == whole && (batch.unwritten_bytes(), batch.held()) == (0, 0));
}

#[test]
fn queued_replies_count_only_their_unshared_memory() {
    let (mut batch, key) = (Batch::new(Ordering::Slot), Bytes::from(vec![7; 1 << 20]));
    let first = batch.add_pending(Protocol::Resp2);
    batch.ready(Protocol::Resp2, Reply::Bulk(key.clone()));
    batch.ready(Protocol::Resp2, Reply::Verbatim("v".repeat(2 << 20)));
    batch.add_single_range(Protocol::Resp2, request(false));
    batch.take_requests();
    batch.answer(0, Reply::Array(vec![Reply::bulk(vec![7; 4 << 20])]));
    assert_eq!((written(&mut batch).len(), batch.held() >> 20), (0, 6));
    drop(key);
    batch.recount_memory();
    assert_eq!(batch.held() >> 20, 7);
    batch.answer_later(first, Reply::ok());
    assert_eq!((written(&mut batch).len() >> 20, batch.held()), (7, 0));
}

#[test]
fn closing_reports_writes_as_uncertain_and_reads_as_retryable() {
    let mut batch = Batch::new(Ordering::Slot);
    batch.add_single_range(Protocol::Resp2, request(true));
    batch.add_single_range(Protocol::Resp2, request(false));
    batch.fail_unanswered();
    let text = written(&mut batch);
    let codes: Vec<&str> = text.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(codes, ["-UNCERTAIN", "-TRYAGAIN"]);
}

fn write(name: &'static str, range: u16) -> RangeRequest {
    RangeRequest::command(RangeId(range), vec![name.into()].into(), true)
}

fn codes(batch: &mut Batch) -> Vec<String> {
    written(batch).lines().filter_map(|line| line.split(' ').next().map(str::to_owned)).collect()
}

fn job_pipeline() -> Batch {
    let mut batch = Batch::new(Ordering::Causal);
    for request in [write("SET", 1), write("LPUSH", 9), write("SET", 2), write("LPUSH", 9)] {
        batch.add_single_range(Protocol::Resp2, request);
    }
    assert_eq!(batch.take_requests(), Some(vec![write("SET", 1), write("SET", 2)]));
    batch.answer(1, Reply::ok());
    assert_eq!(batch.take_requests(), None);
    batch
}

#[test]
fn references_start_when_the_values_before_them_are_acknowledged() {
    let mut batch = job_pipeline();
    batch.answer(0, Reply::ok());
    assert!(!batch.is_between_parts());
    assert_eq!(batch.take_requests(), Some(vec![write("LPUSH", 9); 2]));
    (0..2).for_each(|place| batch.answer(place, Reply::Integer(place.into())));
    assert_eq!(codes(&mut batch), ["+OK", ":0", "+OK", ":1"]);
}

#[test]
fn a_failed_value_refuses_the_references_that_the_client_has_sent_by_then() {
    let mut batch = job_pipeline();
    batch.answer(0, errors::uncertain());
    assert_eq!(batch.take_requests(), None);
    assert_eq!(codes(&mut batch), ["-UNCERTAIN", "-TRYAGAIN", "+OK", "-TRYAGAIN"]);
    assert!(batch.has_new_failure() && batch.refuses(Precedence::Reference) && !batch.refuses(Precedence::Value));
    batch.on_input_buffered();
    batch.add_single_range(Protocol::Resp2, write("DEL", 3));
    assert_eq!((batch.take_requests(), codes(&mut batch)), (None, vec!["-TRYAGAIN".to_owned()]));
    batch.on_new_input(true);
    assert!(!batch.has_new_failure() && batch.refuses(Precedence::Signal), "a command had partly arrived");
    batch.on_new_input(true);
    assert!(!batch.refuses(Precedence::Signal));
}

#[test]
fn a_failed_reference_refuses_its_signal_although_a_later_value_has_failed_first() {
    for error in [errors::try_again(), errors::uncertain(), errors::behind_refused()] {
        let mut batch = Batch::new(Ordering::Causal);
        for request in [write("SET", 1), write("ZADD", 2), write("DEL", 3), write("SET", 4)] {
            batch.add_single_range(Protocol::Resp2, request);
        }
        assert_eq!(batch.take_requests(), Some(vec![write("SET", 1), write("SET", 4)]));
        batch.answer(0, Reply::ok());
        batch.answer(1, errors::try_again());
        assert_eq!(batch.take_requests(), Some(vec![write("ZADD", 2)]));
        batch.answer(0, error);
        assert_eq!(batch.take_requests(), None);
        assert_eq!(codes(&mut batch)[2..], ["-TRYAGAIN"; 2]);
    }
}

#[test]
fn a_cross_range_transaction_follows_a_failed_write_unless_it_or_one_before_it_relies_on_that() {
    let spanning = |name| RangeRequest { to: Address::Coordinator(Database::ZERO), ..write(name, 0) };
    for (names, sent) in [(["MSET", "DEL"], Some(vec![spanning("MSET")])), (["DEL", "MSET"], None)] {
        let mut batch = Batch::new(Ordering::Causal);
        batch.add_single_range(Protocol::Resp2, write("SET", 1));
        names.into_iter().for_each(|name| batch.add_to_series(Protocol::Resp2, spanning(name)));
        assert_eq!(batch.take_requests(), Some(vec![write("SET", 1)]));
        batch.answer(0, errors::uncertain());
        assert_eq!(batch.take_requests(), sent);
    }
}

#[test]
fn a_value_that_is_refused_behind_a_timeout_refuses_its_reference() {
    let mut batch = Batch::new(Ordering::Causal);
    let large_read = RangeRequest { words: vec!["word".into(); MAX_SUBMITTED_ARGUMENTS].into(), ..request(false) };
    for request in [large_read, write("SET", 2), write("LPUSH", 3)] {
        batch.add_single_range(Protocol::Resp2, request);
    }
    assert_eq!(batch.take_requests().map(|all| all.len()), Some(1));
    batch.answer(0, errors::try_again());
    assert_eq!(batch.take_requests(), None);
    assert_eq!(codes(&mut batch), ["-TRYAGAIN"; 3]);
}

#[test]
fn a_refused_reference_neither_renews_the_failure_nor_refuses_a_value() {
    let mut batch = job_pipeline();
    batch.answer(0, errors::try_again());
    assert_eq!((batch.take_requests(), codes(&mut batch).len()), (None, 4));
    batch.on_input_buffered();
    for request in [write("SET", 1), write("LPUSH", 2), write("SET", 2)] {
        batch.add_single_range(Protocol::Resp2, request);
    }
    for range in [1, 2] {
        assert_eq!(batch.take_requests(), Some(vec![write("SET", range)]));
        batch.answer(0, Reply::ok());
    }
    assert!(!batch.has_new_failure());
}

#[test]
fn a_failed_direct_write_refuses_a_reference_in_its_own_range() {
    let mut batch = Batch::new(Ordering::Causal);
    let place = batch.add_direct_write(Protocol::Resp2, access_of(&write("SET", 1)), false);
    batch.add_single_range(Protocol::Resp2, write("LPUSH", 1));
    batch.answer_later(place as usize, errors::uncertain());
    assert_eq!(batch.take_requests(), None);
    assert_eq!(codes(&mut batch), ["-UNCERTAIN", "-TRYAGAIN"]);
}

#[test]
fn a_failed_read_refuses_no_write() {
    let mut batch = Batch::new(Ordering::Causal);
    for request in [request(false), write("SET", 2), write("LPUSH", 3)] {
        batch.add_single_range(Protocol::Resp2, request);
    }
    batch.take_requests();
    batch.answer(0, errors::try_again());
    batch.answer(1, Reply::ok());
    assert_eq!(batch.take_requests(), Some(vec![write("LPUSH", 3)]));
}

#[test]
fn input_is_buffered_again_if_the_error_has_waited_behind_another_reply() {
    let mut batch = Batch::new(Ordering::Causal);
    batch.add_single_range(Protocol::Resp2, request(false));
    batch.add_single_range(Protocol::Resp2, write("SET", 2));
    batch.take_requests();
    batch.answer(1, errors::try_again());
    batch.on_input_buffered();
    batch.answer(0, Reply::Null);
    assert!(batch.has_new_failure());
}

fn script(range: RangeId) -> RangeRequest {
    RangeRequest {
        to: range.into(),
        words: vec!["EVAL".into(), "return 1".into(), "1".into(), "key".into()].into(),
        ..request(true)
    }
}

/// The requests of each submission, if each is answered before the next.
fn submissions(ordering: Ordering, requests: &[RangeRequest]) -> Vec<Vec<RangeRequest>> {
    let (mut batch, mut all) = (Batch::new(ordering), Vec::new());
    for request in requests {
        batch.add_single_range(Protocol::Resp2, request.clone());
    }
    while let Some(submitted) = batch.take_requests() {
        (0..submitted.len() as u32).for_each(|place| batch.answer(place, Reply::ok()));
        all.push(submitted);
    }
    all
}

#[test]
fn only_the_commands_for_its_own_range_are_in_flight_behind_a_script_for_a_group() {
    let group = group_range(16, 0);
    let requests = [script(group), script(group), write("SET", group.0), request(false), script(group), request(false)];
    for ordering in [Ordering::Causal, Ordering::Slot] {
        assert_eq!(submissions(ordering, &requests), [&requests[..3], &requests[3..5], &requests[5..]]);
    }
}

#[test]
fn a_script_for_a_group_starts_no_sooner_than_any_earlier_command() {
    let group = group_range(16, 0);
    let requests = [write("SET", group.0), write("DEL", 1), script(group)];
    assert_eq!(submissions(Ordering::Causal, &requests), [&requests[..1], &requests[1..]]);
}

#[test]
fn confined_scripts_for_sharded_ranges_are_in_flight_together() {
    let requests = [script(RangeId(1)), script(RangeId(2)), request(false)];
    assert_eq!(submissions(Ordering::Causal, &requests), [&requests[..]]);
}

#[test]
fn a_request_behind_a_raw_write_that_has_failed_is_refused() {
    let mut worker = new_worker();
    let now = Instant(0);
    for ordering in [Ordering::Causal, Ordering::Strict, Ordering::Slot] {
        let mut batch = Batch::new(ordering);
        queue_deletion(&mut batch, request(true).range(), true, &mut worker);
        batch.add_single_range(Protocol::Resp2, request(true));

        let Some(crate::PipelineStep::Queue(mut list)) = batch.take_queued(false, || now) else {
            panic!("{ordering:?}")
        };
        list.commands[0].reply = Some(RawReply::Value(Reply::error("CLUSTERDOWN no head").into()));
        batch.answer_queued(list, &mut worker, |_, _| {});
        assert!(batch.take_requests().is_none(), "{ordering:?}");
        assert!(written(&mut batch).starts_with("-CLUSTERDOWN no head\r\n-TRYAGAIN"), "{ordering:?}");
    }
}

#[test]
fn a_raw_command_behind_a_failed_direct_write_is_refused_and_reported() {
    let now = Instant(0);
    let mut batch = Batch::new(Ordering::Causal);
    let direct = batch.add_direct_write(Protocol::Resp2, access_of(&write("SET", 1)), false);
    queue_deletion(&mut batch, RangeId(2), true, &mut new_worker());

    batch.answer_later(direct as usize, errors::uncertain());
    let step = batch.take_queued(false, || now);
    assert!(
        matches!(step, Some(crate::PipelineStep::Refused { command, arguments: 2 }) if command.name == "del"),
        "{step:?}"
    );
    assert!(batch.take_queued(false, || now).is_none());
    assert_eq!(codes(&mut batch), ["-UNCERTAIN", "-TRYAGAIN"]);
}

fn new_worker() -> WorkerState {
    WorkerState::new(Config { me: NodeId(1), incarnation: Incarnation(1), worker: 0, workers: 1, park: Duration::ZERO })
}

/// Adds a raw `DEL` for a shard of one range.
fn queue_deletion(batch: &mut Batch, range: RangeId, is_plain: bool, worker: &mut WorkerState) {
    use keyval_engine::commands::{Args, Call};

    let dictionary = Arc::new(founded(Spread::Always));
    let client = ClientOptions {
        protocol: Protocol::Resp2,
        database: Database::ZERO,
        is_on_client_port: true,
        replica_reads: false,
    };
    let access = Access::raw(Precedence::Signal, range, None, true);
    let shard = ShardId::starting_at(range);
    let now = Instant(0);
    let new_list = |worker: &mut WorkerState| worker.new_list(&dictionary, shard, client, now);
    let stage = batch.stages.stage_of(access);
    let (place, list) = batch.add_queued((access, is_plain), (stage, shard), (client, now), worker, new_list);
    list.push(Call::new(Args(&[b"DEL".as_slice(), b"k"])).unwrap(), range, true, place, None, |_| {});
}

#[test]
fn four_stages_of_plain_raw_commands_become_a_series_and_a_script_ends_it() {
    const SCRIPT: u16 = 9;
    let lists_for = |ranges: &[u16]| {
        let mut worker = new_worker();
        let mut batch = Batch::new(Ordering::Strict);
        ranges.iter().for_each(|range| queue_deletion(&mut batch, RangeId(*range), *range != SCRIPT, &mut worker));
        let mut lists = Vec::new();
        while let Some(crate::PipelineStep::Queue(mut list)) = batch.take_queued(false, || Instant(0)) {
            assert!(batch.take_queued(false, || Instant(0)).is_none(), "one list is in flight at a time");
            lists.push((list.commands.len(), list.is_series));
            list.commands.iter_mut().for_each(|command| command.reply = Some(RawReply::Value(Reply::ok().into())));
            batch.answer_queued(list, &mut worker, |_, _| {});
        }
        lists
    };
    assert_eq!(lists_for(&[1, 1, 2, 1]), [(2, false), (1, false), (1, false)]);
    assert_eq!(lists_for(&[1, 1, 2, 1, 3, 3, 1]), [(7, true)]);
    assert_eq!(lists_for(&[1, 2, 1, 2, SCRIPT, 1]), [(4, true), (1, false), (1, false)]);
    assert_eq!(lists_for(&[1, SCRIPT, 1, 2, 1, 2]), [(1, false), (1, false), (4, true)]);
}

#[test]
fn four_stages_of_plain_requests_become_a_series() {
    let addresses = |count: u16| {
        let mut batch = Batch::new(Ordering::Strict);
        for range in 0..count {
            let words = vec!["GET".into(), "k".into()].into();
            batch.add_single_range(Protocol::Resp2, RangeRequest::command(RangeId(range), words, false));
        }
        batch.take_requests().unwrap().iter().map(|request| request.to).collect::<Vec<_>>()
    };
    assert_eq!(addresses(3), [RangeId(0).into()]);
    assert_eq!(addresses(4), [Address::Coordinator(Database::ZERO); 4]);
}
