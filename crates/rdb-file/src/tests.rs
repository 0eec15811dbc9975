//! The reader and the writer on made-up files. tests/cluster/copying/rdb has the files of real servers.

mod compressed;
mod recent;

use std::io::{self, Read};

use keyval_engine::rdb::{CRC, Encoder, ModuleId, Value, encode_payload};
use keyval_engine::values::hash::Field;
use keyval_engine::values::scalars::{Blob, Score};
use keyval_engine::values::sorted_set::Member;
use keyval_engine::values::stream::{
    ConsumerSnapshot, EntrySnapshot, GroupSnapshot, LONG_NAME, MAX_NAME_BYTES, PendingSnapshot, StreamId,
    StreamSnapshot,
};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::*;

fn key(database: u64, name: &'static str, expires_ms: Option<u64>) -> Key {
    Key { database, name: name.into(), expires_ms }
}

fn stream(len: u64) -> StreamSnapshot {
    let id = |ms| StreamId { ms, seq: 1 };
    let entries = (1..=len).map(|ms| EntrySnapshot { id: id(ms), fields: vec![(b"f".into(), b"v".into())] });
    let pending = vec![PendingSnapshot { id: id(1), delivered_ms: 5, deliveries: 2 }];
    let consumers = vec![ConsumerSnapshot { name: b"c".into(), seen_ms: 9, active_ms: Some(5), pending }];
    let groups = vec![GroupSnapshot {
        name: b"g".into(),
        last_id: id(1),
        entries_read: Some(1),
        consumers,
        released: Vec::new(),
    }];
    StreamSnapshot { entries: entries.collect(), last_id: id(len), entries_added: len, groups, ..Default::default() }
}

/// One collection of each type, with `len` elements.
fn collections(len: u64) -> [Value; 5] {
    let names = || (0..len).map(|number| Blob(format!("n{number}").into()));
    let field = |(name, number): (Blob, u64)| Field {
        name,
        value: "v".into(),
        expires_ms: (number % 2 == 1).then_some(number),
    };
    [
        Value::List(names().collect()),
        Value::Set(names().collect()),
        Value::SortedSet(names().map(|member| Member { member, score: Score(0.5) }).collect()),
        Value::Hash(names().zip(0..).map(field).collect()),
        Value::from(stream(len)),
    ]
}

fn write(format: Format, values: &[Value]) -> Vec<u8> {
    let mut file = Vec::new();
    let mut writer = Writer::new(&mut file, format).unwrap();
    values.iter().for_each(|value| writer.key(&key(1, "k", Some(7)), value.clone()).unwrap());
    writer.finish().unwrap();
    file
}

fn read(input: impl Read) -> Result<Vec<Record>, ReadError> {
    let mut reader = Reader::new(input)?;
    std::iter::from_fn(|| reader.next_record().transpose()).collect()
}

fn with_end(parts: &[&[u8]]) -> Vec<u8> {
    let body = [&parts.concat()[..], b"\xff"].concat();
    [&body[..], &CRC.checksum(&body).to_le_bytes()].concat()
}

/// The id of the module type `ReJSON-RL`, in a version that does not exist.
const MODULE_ID: &[u8] = b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x63";

#[test]
fn a_bloom_filter_above_the_limits_is_unsupported_and_the_next_key_is_read() {
    const LAYERS: u64 = 2_049;
    let mut encoder = Encoder::default();
    encoder.module(ModuleId::new(b"MBbloom--", 4), |encoder| {
        for number in [0, LAYERS, 5, 1] {
            encoder.module_number(number);
        }
        for _ in 0..LAYERS {
            encoder.module_number(1);
            encoder.module_double(0.01);
            encoder.module_number(7);
            encoder.module_double(9.6);
            encoder.module_number(64);
            encoder.module_number(0);
            encoder.module_string(&[0; 8]);
            encoder.module_number(0);
        }
    });
    let file = with_end(&[b"REDIS0011\x07\x01f", &encoder.output[1..], b"\x00\x01s\x01v"]);
    let expected = [
        Record::Unsupported(key(0, "f", None), Unsupported::Oversized("MBbloom--".into())),
        Record::Key(key(0, "s", None), Value::String("v".into())),
    ];
    assert_eq!(read(&file[..]).unwrap(), expected);
}

/// Reads a file in which the key `k` with this type byte and value precedes a string.
#[track_caller]
fn assert_skipped(encoded: &[u8], why: Unsupported) {
    let file = with_end(&[b"REDIS0011", &encoded[..1], b"\x01k", &encoded[1..], b"\x00\x01s\x01v"]);
    let expected =
        [Record::Unsupported(key(0, "k", None), why), Record::Key(key(0, "s", None), Value::String("v".into()))];
    assert!(read(&file[..]).unwrap().ends_with(&expected));
}

#[test]
fn a_document_that_is_not_utf_8_is_unsupported_and_the_next_key_is_read() {
    let mut encoder = Encoder::default();
    encoder.module(ModuleId::new(b"ReJSON-RL", 3), |encoder| encoder.module_string(b"\"caf\xe9\""));
    assert_skipped(&encoder.output, Unsupported::Content("is a JSON document that is not valid UTF-8"));
}

#[test]
fn a_stream_with_a_long_name_is_unsupported_whether_it_has_one_part_or_many() {
    for len in [1, 20_000] {
        let mut stream = stream(len);
        stream.groups[0].consumers[0].name = vec![b'c'; MAX_NAME_BYTES + 1];
        let payload = encode_payload(&Value::from(stream));
        assert_skipped(&payload[..payload.len() - 10], Unsupported::Content(LONG_NAME));
    }
}

#[test]
fn a_string_above_the_limit_is_unsupported_and_the_next_key_is_read() {
    // A compressed string that expands to 1 GiB.
    let compressed = vec![0; 16 << 20];
    let encoded = [&b"\x00\xc3\x80\x01\0\0\0\x80\x40\0\0\0"[..], &compressed].concat();
    assert_skipped(&encoded, Unsupported::Oversized("string".into()));
}

fn file_with_every_opcode() -> Vec<u8> {
    with_end(&[
        b"REDIS0014\xfa\x01a\xc0\x40\xf5\x03lua",
        b"\xf7",
        MODULE_ID,
        b"\x02\x01\x05\x01x\x00",
        b"\xfe\x14\xfb\x02\x01\xf4\x05\x01\x00",
        b"\xfd\x02\x00\x00\x00\xf8\x09\x00\x01s\x01v",
        b"\xfc\x07\x00\x00\x00\x00\x00\x00\x00\xf9\x05\x07\x01m",
        MODULE_ID,
        b"\x01\x01\x03abcd\x04abcdefgh\x00",
        b"\xf3\x01meta\x02\x05\x00\x00\x01t\x01v",
        b"\x1c\x01r\x02\x01\x03\x00\x00\x01x\x07\x01abcdefgh",
        b"\x00\x01z\xc3\x05\x0a\x00a\xe0\x00\x00",
    ])
}

#[test]
fn every_opcode_is_read_and_nothing_after_the_checksum() {
    let input = [&file_with_every_opcode()[..], b"*1\r\n"].concat();
    let mut rest = &input[..];
    let expected = [
        Record::Aux("a".into(), "64".into()),
        Record::Library("lua".into()),
        Record::ModuleData("ReJSON-RL".into()),
        Record::Key(key(20, "s", Some(2_000)), Value::String("v".into())),
        Record::Unsupported(key(20, "m", Some(7)), Unsupported::Module("ReJSON-RL".into())),
        Record::Unsupported(key(20, "t", None), Unsupported::Metadata),
        Record::Unsupported(key(20, "r", None), Unsupported::Array),
        Record::Key(key(20, "z", None), Value::String("aaaaaaaaaa".into())),
    ];
    assert_eq!(read(&mut rest).unwrap(), expected);
    assert_eq!(rest, b"*1\r\n");
    let importing = with_end(&[b"VALKEY080\xf3\x01j\x01\x05\x09"]);
    assert_eq!(read(&importing[..]).unwrap(), [Record::SlotImport(vec![5..=9])]);
}

#[test]
fn a_checksum_may_be_absent_or_zero_but_not_wrong() {
    assert_eq!(read(&b"REDIS0004\xff"[..]).unwrap(), []);
    assert_eq!(read(&b"REDIS0005\xff\0\0\0\0\0\0\0\0"[..]).unwrap(), []);
    let error = read(&b"REDIS0005\xff\0\0\0\0\0\0\0\x01"[..]).unwrap_err();
    assert!(matches!(error, ReadError { offset: 18, problem: Problem::Checksum, .. }), "{error}");
}

#[test]
fn unknown_headers_are_refused() {
    for (header, why) in
        [("REDIS0000", "version 0"), ("VALKEY079", "79"), ("REDIS0080", "80"), ("REDIS+010", "not an RDB")]
    {
        assert!(read(header.as_bytes()).unwrap_err().to_string().contains(why), "{header}");
    }
}

#[test]
fn written_values_are_read_back() {
    for format in [Format::Redis, Format::Valkey] {
        let expected = collections(3).map(|value| Record::Key(key(1, "k", Some(7)), value));
        assert_eq!(read(&write(format, &collections(3))[..]).unwrap(), expected);
    }
}

#[test]
fn the_portable_format_refuses_or_counts_what_it_cannot_hold() {
    let mut writer = Writer::new(io::sink(), Format::Portable).unwrap();
    let mut misread = stream(1);
    misread.entries[0].fields[0].1 = vec![0; 16_378];
    let [.., hash, stream] = collections(2);
    for value in [hash, Value::from(misread)] {
        assert!(matches!(writer.key(&key(0, "k", None), value), Err(WriteError::NotPortable(_))));
    }
    writer.key(&key(0, "k", None), stream).unwrap();
    assert_eq!(writer.approximated_consumers, 1);
}

#[test]
fn a_large_collection_comes_in_bounded_parts() {
    let len = |part: Value| part.length();
    let file = write(Format::Redis, &collections(20_000));
    let mut reader = Reader::new(&file[..]).unwrap();
    for _ in 0..5 {
        let Some(Record::Key(_, first)) = reader.next_record().unwrap() else { panic!("a key is missing") };
        let lengths: Vec<_> =
            [first].into_iter().chain(std::iter::from_fn(|| reader.next_part().unwrap())).map(len).collect();
        assert!(lengths.iter().all(|len| *len <= 8_200) && lengths.iter().sum::<usize>() == 20_000, "{lengths:?}");
    }
    assert_eq!(read(&file[..]).unwrap().len(), 5, "unread parts are skipped");
}

#[test]
fn a_huge_announced_length_ends_with_the_input() {
    for tag in [0, 1, 2, 4, 5, 15, 18, 28] {
        let file = [&b"REDIS0014"[..], &[tag], b"\x01k\x81\x7f\xff\xff\xff\xff\xff\xff\xff"].concat();
        let error = read(&file[..]).unwrap_err();
        assert!(matches!(error.problem, Problem::Truncated) && error.key == Some("k".into()), "{tag}: {error}");
    }
}

#[test]
fn every_truncation_is_refused_with_its_offset() {
    for file in [file_with_every_opcode(), write(Format::Valkey, &collections(3))] {
        for len in 0..file.len() {
            let error = read(&file[..len]).unwrap_err();
            assert!(matches!(error.problem, Problem::Truncated) && error.offset == len as u64, "{len}: {error}");
        }
    }
}

#[test]
fn changed_bytes_are_refused() {
    let config = Config { cases: 3_000, failure_persistence: None, ..Config::default() };
    for file in [file_with_every_opcode(), write(Format::Redis, &collections(3))] {
        let mut runner = TestRunner::new_with_rng(config.clone(), TestRng::deterministic_rng(RngAlgorithm::ChaCha));
        let result = runner.run(&prop::collection::vec(any::<(Index, u8)>(), 1..4), |changes| {
            let mut changed = file.clone();
            // A version below 5 would turn the checksum off, so the header stays.
            changes.iter().for_each(|(at, byte)| *at.get_mut(&mut changed[HEADER_BYTES..]) = *byte);
            match read(&changed[..]) {
                Ok(_) => prop_assert_eq!(&changed, &file),
                Err(error) => prop_assert!(error.offset <= file.len() as u64),
            }
            Ok(())
        });
        result.unwrap();
    }
}
