//! The replies of the Bloom filter commands, their limits, and what they replicate.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::put_change;
use keyval_messages::client::Reply;
use keyval_types::{Now, Sequence};

use crate::commands::{Executed, Options, execute_with};
use crate::keyspace::updates::{Changed, Cursor, Reader, Request, Update};
use crate::keyspace::{Keyspace, is_deferred_write};
use crate::values::bloom::{Header, MAX_PROBES};
use keyval_resp::{self as resp, Protocol};

/// A filter of 103 MB, with eight hashes.
const RESERVE_LARGE: &str = "BF.RESERVE k 0.01 75000000";

fn commit(keyspace: &mut Keyspace, line: &str, last: Option<Bytes>) -> Executed {
    commit_with(Options::default(), keyspace, line, last)
}

/// Runs a command without the filter's log.
fn commit_unlogged(keyspace: &mut Keyspace, line: &str, last: Option<Bytes>) -> Executed {
    let executed = commit_with(Options { defers_writes: false, ..Options::default() }, keyspace, line, last);
    assert!(!executed.changes.iter().any(|change| is_deferred_write(change.into())));
    executed
}

fn commit_with(options: Options, keyspace: &mut Keyspace, line: &str, last: Option<Bytes>) -> Executed {
    let arguments: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_owned())).chain(last).collect();
    let executed = execute_with(options, keyspace, Now::default(), &arguments);
    executed.changes.iter().for_each(|change| keyspace.apply(change));
    executed
}

fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    commit(keyspace, line, None).reply
}

/// A reply as it is sent, with spaces for its line ends.
fn sent(reply: &Reply, protocol: Protocol) -> String {
    String::from_utf8_lossy(&resp::encode_flat(reply, protocol)).replace("\r\n", " ").trim_end().to_owned()
}

/// Runs lines of the form `command => reply in RESP2`.
#[track_caller]
fn assert_replies(keyspace: &mut Keyspace, script: &str) {
    for line in script.lines().map(str::trim) {
        let (command, expected) = line.split_once(" => ").expect("a command and its reply");
        assert_eq!(sent(&run(keyspace, command), Protocol::Resp2), expected, "{command}");
    }
}

/// The number of a command's changes, and their size in the replication format.
fn cost(keyspace: &mut Keyspace, line: &str) -> (usize, usize) {
    let (changes, mut encoded) = (commit(keyspace, line, None).changes, Vec::new());
    for change in &changes {
        put_change(&mut encoded, change.into());
    }
    (changes.len(), encoded.len())
}

/// How many of the items from `{prefix}:0` on a command answers with true.
fn count_true(keyspace: &mut Keyspace, command: &str, prefix: &str, count: usize) -> usize {
    let items: String = (0..count).map(|number| format!(" {prefix}:{number}")).collect();
    let Reply::Array(replies) = run(keyspace, &format!("{command}{items}")) else { panic!("{command} failed") };
    replies.iter().filter(|reply| **reply == Reply::Boolean(true)).count()
}

fn scan(keyspace: &mut Keyspace, iterator: i64) -> (i64, Bytes) {
    let Reply::Array(reply) = run(keyspace, &format!("BF.SCANDUMP k {iterator}")) else { panic!("no chunk") };
    let [Reply::Integer(next), Reply::Bulk(chunk)] = &reply[..] else { panic!("{reply:?}") };
    (*next, chunk.clone())
}

#[test]
fn replies_have_the_shapes_of_redis_in_both_protocols() {
    let keyspace = &mut Keyspace::new();
    let info = "+Capacity :100 +Size :240 +Number of filters :1 +Number of items inserted :3 +Expansion rate :2";
    for (command, resp2, resp3) in [
        ("BF.EXISTS k a", ":0", "#f"),
        ("BF.CARD k", ":0", ":0"),
        ("BF.ADD k a", ":1", "#t"),
        ("BF.ADD k a", ":0", "#f"),
        ("BF.MADD k a b b", "*3 :0 :1 :0", "*3 #f #t #f"),
        ("BF.INSERT k NOCREATE CAPACITY 5 ITEMS ITEMS", "*1 :1", "*1 #t"),
        ("BF.MEXISTS k a z", "*2 :1 :0", "*2 #t #f"),
        ("BF.CARD k", ":3", ":3"),
        ("BF.INFO k", format!("*10 {info}").as_str(), format!("%5 {info}").as_str()),
        ("BF.INFO k capacity", "*1 :100", "%1 +Capacity :100"),
        ("TYPE k", "+MBbloom--", "+MBbloom--"),
    ] {
        let reply = run(keyspace, command);
        assert_eq!([sent(&reply, Protocol::Resp2), sent(&reply, Protocol::Resp3)], [resp2, resp3], "{command}");
    }
}

#[test]
fn bad_arguments_get_the_errors_of_redis_and_create_nothing() {
    assert_replies(
        &mut Keyspace::new(),
        "BF.RESERVE k x 10 => -ERR bad error rate
        BF.RESERVE k 1 10 => -ERR error rate must be in the range (0.000000, 1.000000)
        BF.RESERVE k 0.1 1.5 => -ERR bad capacity
        BF.RESERVE k 0.1 0 => -ERR capacity must be in the range [1, 1073741824]
        BF.RESERVE k 0.1 10 EXPANSION => -ERR no expansion
        BF.RESERVE k 0.1 10 EXPANSION x => -ERR bad expansion
        BF.RESERVE k 0.1 10 EXPANSION 32769 => -ERR expansion must be in the range [0, 32768]
        BF.RESERVE k 0.1 10 EXPANSION 2 NONSCALING => -Nonscaling filters cannot expand
        BF.RESERVE k 0.1 10 a b c d => -ERR wrong number of arguments for 'bf.reserve' command
        BF.INSERT k ERROR 0 ITEMS a => -Bad error rate
        BF.INSERT k CAPACITY 1073741825 ITEMS a => -Bad capacity
        BF.INSERT k EXPANSION -1 ITEMS a => -Bad expansion
        BF.INSERT k WHAT ITEMS a => -Unknown argument received
        BF.INSERT k SEED short ITEMS a => -ERR invalid seed
        BF.INSERT k NONSCALING ITEMS => -ERR wrong number of arguments for 'bf.insert' command
        BF.INSERT k NONSCALING ERROR => -ERR wrong number of arguments for 'bf.insert' command
        BF.INSERT k NOCREATE ITEMS a => -ERR not found
        BF.INFO k => -ERR not found
        BF.SCANDUMP k 0 => -ERR not found
        BF.LOADCHUNK k 9 12345678 => -ERR not found
        BF.LOADCHUNK k 1 nonsense => -ERR received bad data
        EXISTS k => :0
        BF.RESERVE k 0.1 10 => +OK
        BF.RESERVE k 0.1 10 => -ERR item exists
        BF.INFO k what => -Invalid information value
        BF.SCANDUMP k x => -Second argument must be numeric
        BF.LOADCHUNK k x a => -ERR Second argument must be numeric
        BF.LOADCHUNK k -1 ab => -ERR received bad data
        BF.LOADCHUNK k 1 ab => -ERR received bad data
        BF.LOADCHUNK k 10 a => -ERR invalid offset - no link found
        BF.LOADCHUNK k 10 ab => -ERR invalid chunk - Too big for current filter
        SET s v => +OK
        BF.ADD s a => -WRONGTYPE Operation against a key holding the wrong kind of value
        BF.CARD s => -WRONGTYPE Operation against a key holding the wrong kind of value
        GET k => -WRONGTYPE Operation against a key holding the wrong kind of value
        BF.MEXISTS s a => *1 :0",
    );
}

#[test]
fn a_filter_that_does_not_scale_keeps_the_items_before_it_is_full() {
    for option in ["NONSCALING", "EXPANSION 0"] {
        let keyspace = &mut Keyspace::new();
        run(keyspace, &format!("BF.RESERVE k 0.001 2 {option}"));
        assert_replies(
            keyspace,
            "BF.MADD k a b a c d => *4 :1 :1 :0 -ERR non scaling filter is full
            BF.ADD k c => -ERR non scaling filter is full
            BF.ADD k b => :0
            BF.CARD k => :2
            BF.INFO k EXPANSION => *1 $-1",
        );
    }
}

#[test]
fn a_scaling_filter_forgets_nothing_and_keeps_its_error_rate_and_its_expiry() {
    let keyspace = &mut Keyspace::new();
    assert_replies(keyspace, "BF.RESERVE k 0.01 100 => +OK\nPEXPIREAT k 5000 => :1");
    assert_eq!(count_true(keyspace, "BF.MADD k", "item", 1_000), 995);
    assert_eq!(count_true(keyspace, "BF.MEXISTS k", "item", 1_000), 1_000);
    assert_eq!(count_true(keyspace, "BF.MEXISTS k", "other", 5_000), 48);
    assert_replies(
        keyspace,
        "BF.INFO k => *10 +Capacity :1500 +Size :2976 +Number of filters :4 +Number of items inserted :995 +Expansion rate :2
        PEXPIRETIME k => :5000",
    );
}

#[test]
fn reserving_a_large_filter_writes_only_its_header() {
    let (changes, bytes) = cost(&mut Keyspace::new(), RESERVE_LARGE);
    assert!(changes == 1 && bytes < 150, "{changes} changes of {bytes} bytes");
}

#[test]
fn adding_to_a_large_filter_replicates_only_the_bits() {
    let keyspace = &mut Keyspace::new();
    run(keyspace, RESERVE_LARGE);
    count_true(keyspace, "BF.MADD k", "item", 1_000);
    for number in 0..50 {
        let (changes, bytes) = cost(keyspace, &format!("BF.ADD k {number}"));
        assert!(changes == 2 && bytes < 100, "{changes} changes of {bytes} bytes");
        assert_eq!(cost(keyspace, &format!("BF.ADD k {number}")), (0, 0));
    }
}

fn madd(numbers: std::ops::Range<usize>) -> String {
    format!("BF.MADD k{}", numbers.map(|number| format!(" {number}")).collect::<String>())
}

#[test]
fn many_items_in_a_large_filter_replicate_a_few_bytes_for_each_bit() {
    let keyspace = &mut Keyspace::new();
    run(keyspace, RESERVE_LARGE);
    for line in [madd(0..5_000), madd(5_000..10_000).replace("BF.MADD k", "BF.INSERT k ITEMS")] {
        let (changes, bytes) = cost(keyspace, &line);
        assert!(changes < 200 && bytes < 5_000 * 8 * 3, "{changes} changes of {bytes} bytes");
    }
}

#[test]
fn a_full_log_writes_a_block_for_many_bits_and_takes_bounded_memory() {
    let keyspace = &mut Keyspace::new();
    // 538 blocks, and eight hashes.
    run(keyspace, "BF.RESERVE k 0.01 100000");
    let mut total_bytes = 0;
    for first in (0..10_000).step_by(20) {
        let (changes, bytes) = cost(keyspace, &madd(first..first + 20));
        assert!(changes < 20 * 8 / 3, "{changes} changes");
        total_bytes += bytes;
    }
    assert!(total_bytes < 10_000 * 8 * 20, "{total_bytes} bytes");
    let unlogged = &mut Keyspace::new();
    run(unlogged, "BF.RESERVE k 0.01 100000");
    commit_unlogged(unlogged, &madd(0..10_000), None);
    assert!(keyspace.bytes() < unlogged.bytes() * 14 / 10, "{} and {} bytes", keyspace.bytes(), unlogged.bytes());
}

/// A filter without a log is the model. Loading earlier chunks clears bits, also logged ones.
#[test]
fn a_filter_with_a_log_has_the_bits_of_one_without_also_in_a_copy_and_in_a_mirror() {
    let elements = |keyspace: &Keyspace| -> BTreeMap<Bytes, Bytes> {
        let filter = keyspace.collection(keyspace.peek(b"k").unwrap()).unwrap();
        filter.iter().map(|element| (Bytes::copy_from_slice(element.subkey), element.value.to_bytes())).collect()
    };
    let logged = &mut Keyspace::new();
    let model = &mut Keyspace::new();
    let options = Options { packed_bytes: 0, ..Options::default() };
    commit_with(options, logged, "BF.RESERVE k 0.001 2000", None);
    run(model, "BF.RESERVE k 0.001 2000");
    logged.note_write(Sequence(0));
    let mut mirrored = elements(logged);
    let mut earlier = scan(model, 1);
    let mut added = 0;
    let mut log_records = 0;
    for step in 0..400 {
        let count = [1, 3, 1, 10, 2, 1, 40][step % 7];
        let (line, chunk) = match step % 50 {
            49 => (format!("BF.LOADCHUNK k {}", earlier.0), Some(earlier.1.clone())),
            _ => (madd(added - added.min(2)..added + count), None),
        };
        added += count;
        let Executed { reply, changes } = commit_with(options, logged, &line, chunk.clone());
        assert_eq!(reply, commit_unlogged(model, &line, chunk).reply, "step {step}");
        log_records += changes.iter().filter(|change| is_deferred_write((*change).into())).count();
        if step % 50 == 45 {
            earlier = scan(model, 1);
        }

        logged.note_write(Sequence(step as u64 + 1));
        let mut changed = Changed::new(logged, Sequence(step as u64));
        changed.add_write(changes.iter().map(ChangeRef::from));
        for (_, update) in Reader::new(&changed, &Request::default(), 0, &|_| true).read(&Cursor::End).0 {
            let Update::Patch(patch) = update else { panic!("{update:?}") };
            for element in patch.elements() {
                mirrored.remove(&element.subkey);
                mirrored.extend(element.value.as_ref().map(|value| (element.subkey.clone(), value.data.clone())));
            }
        }
        assert!(mirrored == elements(model), "step {step}");
        if step % 20 == 0 {
            let copy = &mut Keyspace::new();
            logged.for_each_record(|record| copy.apply(record));
            assert_eq!([run(logged, "DUMP k"), run(copy, "DUMP k")], [run(model, "DUMP k"), run(model, "DUMP k")]);
        }
    }
    assert!(log_records > 200 && added > 3_000, "the filter uses its log, and gets a second layer");
}

#[test]
fn what_an_item_replicates_does_not_grow_with_the_number_of_layers() {
    let keyspace = &mut Keyspace::new();
    run(keyspace, "BF.RESERVE k 0.000000001 10 EXPANSION 1");
    while sent(&run(keyspace, "BF.INFO k FILTERS"), Protocol::Resp2) != "*1 :100" {
        let items = sent(&run(keyspace, "BF.CARD k"), Protocol::Resp2);
        assert!((0..100).any(|number| run(keyspace, &format!("BF.ADD k {items}:{number}")) == Reply::Boolean(true)));
    }
    let (changes, bytes) = cost(keyspace, "BF.ADD k another");
    assert!(changes <= 3 && bytes < 700, "{changes} changes of {bytes} bytes");
}

#[test]
fn a_filter_beyond_the_size_limit_is_refused_without_a_change() {
    let keyspace = &mut Keyspace::new();
    run(keyspace, "BF.RESERVE k 0.000001 10000 EXPANSION 32768");
    let overflow: String = (0..10_100).map(|number| format!(" {number}")).collect();
    for (line, start) in [
        ("BF.RESERVE new 0.01 1073741824", "ERR could not create filter"),
        ("BF.INSERT new TIGHTENING 0.5 CAPACITY 9223372036854775807", "ERR could not create filter"),
        (format!("BF.MADD k{overflow}").as_str(), "ERR problem inserting into filter"),
    ] {
        let Executed { reply, changes } = commit(keyspace, line, None);
        assert!(matches!(&reply, Reply::Error(why) if why.starts_with(start) && why.contains("512 MiB")), "{line:.40}");
        assert!(changes.is_empty());
    }
}

#[test]
fn a_command_that_would_probe_too_many_bits_is_refused_without_a_change() {
    let keyspace = &mut Keyspace::new();
    run(keyspace, "BF.RESERVE k 1e-200 1 EXPANSION 1");
    count_true(keyspace, "BF.MADD k", "item", 100);
    let hashes = Header::decode(&scan(keyspace, 0).1).unwrap().layers.last().unwrap().hashes as usize;
    // The smaller count exceeds the limit only with the bits of the earlier layers.
    for count in [MAX_PROBES / hashes + 1, MAX_PROBES / hashes] {
        for command in ["BF.MADD k", "BF.INSERT k ITEMS", "BF.MEXISTS k"] {
            let Executed { reply, changes } = commit(keyspace, &format!("{command}{}", " item:99".repeat(count)), None);
            assert!(matches!(&reply, Reply::Error(why) if why.starts_with("ERR too many items")), "{command} {count}");
            assert!(changes.is_empty());
        }
    }
}

#[test]
fn a_filter_returns_from_its_chunks_and_each_is_bounded() {
    let (source, copy) = (&mut Keyspace::new(), &mut Keyspace::new());
    run(source, "BF.RESERVE k 0.001 100 EXPANSION 10000");
    count_true(source, "BF.MADD k", "item", 300);
    let (mut iterator, mut lengths) = (0, Vec::new());
    while let (next @ 1.., chunk) = scan(source, iterator) {
        lengths.push(chunk.len());
        assert_eq!(commit(copy, &format!("BF.LOADCHUNK k {next}"), Some(chunk)).reply, Reply::ok());
        iterator = next;
    }
    assert_eq!((lengths.len(), lengths.iter().max()), (5, Some(&(1 << 20))));
    assert_eq!(run(copy, "DUMP k"), run(source, "DUMP k"));
    assert_eq!(count_true(copy, "BF.MEXISTS k", "item", 300), 300);
}
