//! Payloads of real servers, invalid payloads, and random mutations. tests/differential exchanges payloads with a live Valkey.

mod recent;
mod samples;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::Now;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

use self::samples::{describe, samples};
use super::source::Item;
use super::*;
use crate::commands::{Args, Call, ChangeLog, ReplyWriter, Txn, execute};
use crate::keyspace::Keyspace;
use crate::values::hash::Field;
use crate::values::scalars::{Blob, Score};
use crate::values::sorted_set::Member;
use crate::values::stream::{
    ConsumerSnapshot, EntrySnapshot, GroupSnapshot, PendingSnapshot, StreamId, StreamSnapshot, to_snapshot,
};

const MAX_BYTES: usize = 1 << 20;
const FOOTER_BYTES: usize = 10;

fn decode(payload: &[u8]) -> Result<Value, DecodeError> {
    decode_payload(payload, MAX_BYTES)
}

fn decode_body(body: &[u8]) -> Result<Value, DecodeError> {
    decode(&add_footer(body.to_vec(), 11))
}

fn split_footer(payload: &[u8]) -> (&[u8], u16) {
    let (body, footer) = payload.split_at(payload.len() - FOOTER_BYTES);
    (body, u16::from_le_bytes([footer[0], footer[1]]))
}

/// A type byte and a listpack of these strings.
fn packed(tag: u8, strings: &[&str]) -> Vec<u8> {
    let (mut items, mut encoder) = (listpack::Writer::new(), Encoder { output: vec![tag] });
    strings.iter().for_each(|string| items.string(string.as_bytes()));
    encoder.string(&items.finish());
    encoder.output
}

fn run(keyspace: &mut Keyspace, wall_ms: u64, arguments: &[&[u8]]) -> Reply {
    let arguments: Vec<_> = arguments.iter().copied().map(Bytes::copy_from_slice).collect();
    let executed = execute(keyspace, Now { wall_ms, ..Now::default() }, &arguments);
    executed.changes.iter().for_each(|change| keyspace.apply(change));
    executed.reply
}

/// The value that `DUMP` returns after `RESTORE` into an empty keyspace.
fn restore_and_dump(payload: &[u8], wall_ms: u64) -> Option<Value> {
    let mut keyspace = Keyspace::default();
    assert_eq!(run(&mut keyspace, wall_ms, &[b"RESTORE", b"k", b"0", payload]), Reply::ok());
    match run(&mut keyspace, wall_ms, &[b"DUMP", b"k"]) {
        Reply::Bulk(dumped) => Some(decode(&dumped).expect("a valid payload")),
        Reply::Null => None,
        other => panic!("{other:?}"),
    }
}

fn id(ms: u64) -> StreamId {
    StreamId { ms, seq: 0 }
}

/// Two entries, both pending for one consumer.
fn stream() -> StreamSnapshot {
    let entry = |ms| EntrySnapshot { id: id(ms), fields: vec![("f".into(), "v".into())] };
    let pending = [1, 2].map(|ms| PendingSnapshot { id: id(ms), delivered_ms: 5, deliveries: 1 }).into();
    let consumers = vec![ConsumerSnapshot { name: "c".into(), seen_ms: 5, active_ms: Some(5), pending }];
    let groups = vec![GroupSnapshot {
        name: "g".into(),
        last_id: id(2),
        entries_read: Some(2),
        consumers,
        released: Vec::new(),
    }];
    StreamSnapshot { entries: vec![entry(1), entry(2)], last_id: id(2), entries_added: 2, groups, ..Default::default() }
}

fn changed_stream(change: fn(&mut StreamSnapshot)) -> Value {
    let mut stream = stream();
    change(&mut stream);
    stream.into()
}

#[test]
fn the_payloads_of_real_servers_decode_to_their_values() {
    let samples = samples();
    assert!(samples.len() > 30);
    for sample in samples {
        assert_eq!(decode(&sample.payload).as_ref().map(describe), Ok(sample.description.into()), "{}", sample.title);
    }
}

#[test]
fn a_restored_value_is_dumped_unchanged() {
    for sample in samples() {
        let mut expected = decode(&sample.payload).expect("a valid payload");
        if let Value::Stream(items) = &expected {
            let mut stream = to_snapshot(items);
            stream.groups.iter_mut().for_each(|group| group.consumers.sort_by_key(|consumer| consumer.name.clone()));
            expected = stream.into();
        }
        assert_eq!(restore_and_dump(&sample.payload, 0).as_ref().map(describe), Some(describe(&expected)));
    }
}

#[test]
fn a_string_is_encoded_as_redis_2_6_does() {
    assert_eq!(encode_payload(&Value::String("v".into())), b"\x00\x01v\x06\x00\x07\xe5\xa6\x32\xec\x6d\xb6\x5d");
}

#[test]
fn a_value_gets_the_lowest_version_that_can_express_it() {
    let hash = |expires_ms| Value::Hash(vec![Field { name: "f".into(), value: "v".into(), expires_ms }]);
    let member = |name: &'static str, score| Member { member: name.into(), score: Score(score) };
    let cases = [
        (hash(None), 6),
        (hash(Some(7)), 80),
        (Value::SortedSet(vec![member("a", 5e-324), member("b", f64::MIN), member("c", 0.1 + 0.2)]), 6),
        (changed_stream(|_| ()), 9),
        (changed_stream(|stream| stream.entries_added = 3), 10),
        (changed_stream(|stream| stream.max_deleted_id = id(1)), 10),
        (changed_stream(|stream| stream.groups[0].entries_read = None), 10),
        (changed_stream(|stream| stream.groups[0].consumers[0].active_ms = Some(4)), 11),
    ];
    for (value, version) in cases {
        let payload = encode_payload(&value);
        assert_eq!((split_footer(&payload).1, decode(&payload)), (version, Ok(value)));
    }
}

#[test]
fn a_wrong_checksum_or_the_version_0_is_refused() {
    let payload = encode_payload(&Value::String("value".into()));
    for bit in 0..8 * payload.len() {
        let mut damaged = payload.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(decode(&damaged), Err(DecodeError::Footer));
    }
    assert_eq!(decode(&add_footer(b"\x00\x01v".into(), 0)), Err(DecodeError::Footer));
}

#[test]
fn every_truncated_value_is_refused() {
    for sample in samples() {
        let (body, version) = split_footer(&sample.payload);
        for len in 0..body.len() {
            assert_eq!(decode(&add_footer(body[..len].into(), version)), Err(DecodeError::Corrupt), "{}", sample.title);
        }
    }
}

#[test]
fn empty_collections_duplicates_and_nan_are_refused() {
    let bodies = [
        b"\x01\x00".into(),
        b"\x02\x00".into(),
        b"\x04\x00".into(),
        b"\x05\x00".into(),
        b"\x12\x01\x02\x07\x07\x00\x00\x00\x00\x00\xff".into(),
        b"\x02\x02\x015\xc0\x05".into(),
        b"\x0b\x0c\x02\x00\x00\x00\x02\x00\x00\x00\x05\x00\x05\x00".into(),
        b"\x03\x01\x01a\xfd".into(),
        [b"\x05\x01\x01a", &f64::NAN.to_le_bytes()[..]].concat(),
        packed(tag::SET_LISTPACK, &[]),
        packed(tag::SET_LISTPACK, &["a", "b", "a"]),
        packed(tag::HASH_LISTPACK, &["a", "1", "a", "2"]),
        packed(tag::HASH_LISTPACK, &["a", "1", "b"]),
        packed(tag::ZSET_LISTPACK, &["a", "1", "a", "2"]),
        packed(tag::ZSET_LISTPACK, &["a", "nan"]),
    ];
    for body in bodies {
        assert_eq!(decode_body(&body), Err(DecodeError::Corrupt), "{}", body.escape_ascii());
    }
}

#[test]
fn an_inconsistent_stream_is_refused() {
    let changes: [fn(&mut StreamSnapshot); 8] = [
        |stream| stream.entries.reverse(),
        |stream| stream.entries[0].id = StreamId::MIN,
        |stream| stream.entries[1].fields.clear(),
        |stream| stream.last_id = id(1),
        |stream| stream.entries_added = 1,
        |stream| stream.entries_added = u64::MAX,
        |stream| stream.groups.extend_from_within(..),
        |stream| stream.groups[0].consumers[0].pending[1].id = id(1),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        assert_eq!(decode(&encode_payload(&changed_stream(change))), Err(DecodeError::Corrupt), "change {number}");
    }
}

#[test]
fn unsupported_types_are_named() {
    assert_eq!(decode_body(b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x63\x00"), Err(DecodeError::Module));
    assert_eq!(decode_body(b"\x1c\x01\x00\x00\x03\x01x"), Err(DecodeError::Array));
}

#[test]
fn an_announced_length_is_not_allocated() {
    let huge = b"\x81\x3f\xff\xff\xff\xff\xff\xff\xff";
    let prefixes: [&[u8]; 6] = [b"\x00", b"\x00\xc3", b"\x00\xc3\x01", b"\x01", b"\x12", b"\x15"];
    for prefix in prefixes {
        let payload = add_footer([prefix, huge, b"\x00"].concat(), 11);
        assert_eq!(decode_payload(&payload, usize::MAX), Err(DecodeError::Corrupt));
    }
}

#[test]
fn a_small_payload_cannot_expand_beyond_the_budget() {
    let copies = MAX_BYTES / 264 + 1;
    let mut compressed = Encoder { output: b"\x00\xc3".into() };
    compressed.number(2 + 3 * copies as u64);
    compressed.number(1 + 264 * copies as u64);
    compressed.output.extend([b"\x00x", &b"\xe0\xff\x00".repeat(copies)[..]].concat());

    // The entries of a node share the name of their field.
    let entry = |ms| EntrySnapshot { id: id(ms), fields: vec![(vec![b'f'; 2000], Vec::new())] };
    let entries = (1..=600).map(entry).collect();
    let stream = StreamSnapshot { entries, last_id: id(600), entries_added: 600, ..Default::default() };

    let many_empty_strings = Value::List(vec![Blob::from(""); MAX_BYTES / 100]);
    let payloads =
        [add_footer(compressed.output, 11), encode_payload(&Value::from(stream)), encode_payload(&many_empty_strings)];
    for payload in payloads {
        assert!(payload.len() < MAX_BYTES);
        assert_eq!(decode(&payload).err(), Some(DecodeError::TooLarge));
        assert!(decode_payload(&payload, 2 * MAX_BYTES).is_ok());
    }
}

#[test]
fn a_listpack_item_of_16383_bytes_is_read_with_either_form_of_its_size() {
    let (string, mut writer) = ([b'x'; 16_378], listpack::Writer::new());
    writer.string(&string);
    let current = writer.finish();
    let mut padded = [current.strip_suffix(b"\x7f\xff\xff").expect("two bytes of size"), b"\x00\xff\xff\xff"].concat();
    padded[0] += 1;
    for bytes in [current, padded] {
        let mut reader = listpack::Reader::new(&bytes).expect("a valid header");
        assert_eq!((reader.item(), reader.is_done()), (Ok(Item::String(&string)), true));
    }
}

#[test]
fn restore_leaves_out_expired_fields() {
    let field = |name: &'static str, expiry| Field { name: name.into(), value: "v".into(), expires_ms: Some(expiry) };
    let payload = encode_payload(&Value::Hash(vec![field("a", 10), field("b", 20)]));
    assert_eq!(restore_and_dump(&payload, 10).as_ref().map(describe).as_deref(), Some("hash b=v@20"));
    assert_eq!(restore_and_dump(&payload, 20), None);
}

#[test]
fn restore_sets_the_idle_time_or_the_frequency() {
    let payload = encode_payload(&Value::List(vec!["v".into()]));
    for (option, given, expected) in
        [("IDLETIME", "1000", 1000), ("IDLETIME", "99999999999", 8_388_607), ("FREQ", "100", 100)]
    {
        let (mut keyspace, mut log) = (Keyspace::default(), ChangeLog::default());
        let arguments: [&[u8]; 6] = [b"RESTORE", b"k", b"0", &payload, option.as_bytes(), given.as_bytes()];
        let call = Call::new(Args(&arguments)).expect("a data command");
        call.run(&mut Txn::new(&mut keyspace, &mut log, Now::default()), &mut ReplyWriter::building())
            .expect("success");
        log.apply(&mut keyspace, drop);
        assert_eq!(run(&mut keyspace, 0, &[b"OBJECT", option.as_bytes(), b"k"]), Reply::Integer(expected));
    }
}

#[derive(Clone, Debug)]
enum Mutation {
    Set(u8),
    Add(i8),
    Insert(u8),
    Remove,
}

fn any_mutation() -> impl Strategy<Value = Mutation> {
    let markers = prop::sample::select(&[0x00, 0x3f, 0x7f, 0x80, 0x81, 0xc0, 0xc3, 0xf0, 0xf4, 0xfe, 0xff][..]);
    let byte = prop_oneof![any::<u8>(), 0..30u8, markers];
    prop_oneof![
        4 => byte.clone().prop_map(Mutation::Set),
        4 => (-2..=2i8).prop_map(Mutation::Add),
        1 => byte.prop_map(Mutation::Insert),
        1 => Just(Mutation::Remove),
    ]
}

fn mutate(payload: &[u8], mutations: &[(Index, Mutation)]) -> Vec<u8> {
    let (body, version) = split_footer(payload);
    let mut body = body.to_vec();
    for (place, mutation) in mutations {
        let at = place.index(body.len());
        match *mutation {
            Mutation::Set(byte) => body[at] = byte,
            Mutation::Add(step) => body[at] = body[at].wrapping_add_signed(step),
            Mutation::Insert(byte) => body.insert(at, byte),
            Mutation::Remove => drop(body.remove(at)),
        }
    }
    add_footer(body, version)
}

/// `PROPTEST_CASES` makes this run longer.
#[test]
fn a_mutated_payload_is_refused_or_holds_a_value_that_can_be_stored() {
    let samples = samples();
    let cases = ProptestConfig::default().cases.max(10_000);
    let config = ProptestConfig { cases, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() };
    proptest!(config, |(sample in any::<Index>(), mutations in prop::collection::vec((any::<Index>(), any_mutation()), 1..4))| {
        let payload = mutate(&sample.get(&samples).payload, &mutations);
        if let Ok(value) = decode(&payload) {
            prop_assert_eq!(decode(&encode_payload(&value)), Ok(value));
            let stored = restore_and_dump(&payload, 0);
            let stored_again = stored.as_ref().and_then(|stored| restore_and_dump(&encode_payload(stored), 0));
            prop_assert_eq!(stored.as_ref().map(describe), stored_again.as_ref().map(describe));
        }
    });
}
