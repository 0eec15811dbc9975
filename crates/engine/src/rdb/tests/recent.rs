//! Payloads of Redis 8.10, Valkey 9.2 and later releases, assembled from the facts of their formats. payloads.txt has the valid
//! ones with a hash template.

use keyval_messages::client::Reply;

use super::{MAX_BYTES, decode, packed, run, samples, split_footer};
use crate::keyspace::Keyspace;
use crate::rdb::{
    DecodeError, Encoder, Value, Version, add_footer, decode_libraries, decode_payload, payload_version, tag,
};

fn decode_as(version: u16, body: &[u8]) -> Result<Value, DecodeError> {
    decode(&add_footer(body.to_vec(), version))
}

#[test]
fn known_types_are_read_in_any_later_version() {
    for sample in samples() {
        let (body, version) = split_footer(&sample.payload);
        let later: &[u16] = match version {
            ..12 => &[15, 79, 81, 999],
            12..80 => &[15, 16, 79],
            80.. => &[81, 82, 999],
        };
        for &version in later {
            assert_eq!(decode_as(version, body), decode(&sample.payload), "{} as {version}", sample.title);
        }
    }
    for version in [15, 81] {
        let sources = decode_libraries(&add_footer(b"\xf5\x03lua".into(), version), MAX_BYTES);
        assert_eq!(sources.expect("a valid payload"), ["lua"]);
    }
}

#[test]
fn an_unknown_type_is_named_only_in_a_version_that_may_have_it() {
    for (version, tag) in [(15, 33), (17, 34), (81, 24), (82, 29)] {
        assert_eq!(decode_as(version, &[tag, 0]), Err(DecodeError::UnknownType { tag, version }));
    }
    for version in [14, 80] {
        assert_eq!(decode_as(version, &[33, 0]), Err(DecodeError::Corrupt));
    }
    let payload = add_footer(vec![34, 0], 17);
    let expected = "ERR the value has the type 34 of RDB version 17, which this release of keyval does not know";
    assert_eq!(run(&mut Keyspace::default(), 0, &[b"RESTORE", b"k", b"0", &payload]), Reply::error(expected));
}

#[test]
fn the_type_23_is_a_hash_in_redis_and_a_path_hash_in_valkey() {
    let body = packed(23, &["f", "v", "0"]);
    assert!(matches!(decode_as(15, &body), Ok(Value::Hash(_))));
    assert_eq!(decode_as(81, &body), Err(DecodeError::PathHash));
}

#[test]
fn only_a_payload_of_redis_may_omit_its_checksum() {
    let without_checksum = |version: u16| [&b"\x00\x01v"[..], &version.to_le_bytes(), &[0; 8]].concat();
    assert_eq!(decode(&without_checksum(15)), Ok(Value::String("v".into())));
    assert_eq!(payload_version(&without_checksum(15)), Version::new(15));
    for version in [11, 80, 81] {
        assert_eq!(decode(&without_checksum(version)), Err(DecodeError::Footer));
    }
}

#[test]
fn the_mark_against_eviction_is_ignored() {
    assert_eq!(decode_as(16, b"\xf1\x00\x01v"), Ok(Value::String("v".into())));
}

#[test]
fn an_invalid_template_is_refused() {
    // `packed` begins with a type byte, whose place the last byte of the name `a` takes.
    let listpack = |values: &[&str]| [&b"\x1d\x01\x01\x01"[..], &packed(b'a', values)].concat();
    assert!(decode_as(15, &listpack(&["0", "v"])).is_ok());
    let bodies: [Vec<u8>; 9] = [
        listpack(&[]),
        listpack(&["0"]),
        listpack(&["0", "v", "w"]),
        listpack(&["id", "v"]),
        b"\x1f\x01\x00".into(),
        b"\x1f\x01\x02\x01a\x01a\x01v\x01w".into(),
        b"\x1f\x02\x01\x01a\x01v".into(),
        // A payload has no template to refer to.
        packed(tag::REDIS_TEMPLATE_LISTPACK_REF, &["0", "v"]),
        b"\x20\x00\x01v".into(),
    ];
    for body in bodies {
        assert_eq!(decode_as(15, &body), Err(DecodeError::Corrupt), "{}", body.escape_ascii());
    }
}

#[test]
fn each_name_of_a_template_is_charged_once() {
    let mut encoder = Encoder { output: vec![tag::REDIS_TEMPLATE_ARRAY, 1, 1] };
    encoder.string(&[b'n'; 10_000]);
    encoder.string(&[b'v'; 10_000]);
    let payload = add_footer(encoder.output, 15);
    assert_eq!(decode_payload(&payload, 15_000), Err(DecodeError::TooLarge));
    assert!(decode_payload(&payload, 25_000).is_ok());
}
