//! Files of Redis 8.10, Valkey 9.2 and later releases, assembled from the facts of their formats.

use keyval_engine::rdb::{Encoder, Value};
use keyval_engine::values::hash::Field;
use keyval_engine::values::scalars::Blob;

use super::{file_with_every_opcode, key, read, with_end};
use crate::{HEADER_BYTES, Problem, Reader, Record, Unsupported};

/// The template 7, with the fields `a` and `bb`.
const TEMPLATE: &[u8] = b"\xf2\x07\x02\x01a\x02bb";

/// The key `l`, as a listpack of 7, 1 and `x`.
const LISTPACK_KEY: &[u8] = b"\x1e\x01l\x0e\x0e\0\0\0\x03\0\x07\x01\x01\x01\x81x\x02\xff";

fn hash(fields: &[(&'static str, &'static str)]) -> Value {
    let field = |&(name, value): &(&'static str, &'static str)| Field {
        name: name.into(),
        value: value.into(),
        expires_ms: None,
    };
    Value::Hash(fields.iter().map(field).collect())
}

fn redis_file() -> Vec<u8> {
    with_end(&[
        b"REDIS0015",
        TEMPLATE,
        b"\xf2\x00\x01\xc0\x05\xfe\x00",
        LISTPACK_KEY,
        b"\xfe\x01\xfc\x09\0\0\0\0\0\0\0\x20\x01r\x07\xc0\x02\x01y",
        b"\x20\x01o\x00\x01z",
        b"\x1f\x01i\x01\x01\x01f\x01v",
    ])
}

fn valkey_file() -> Vec<u8> {
    with_end(&[
        b"VALKEY081\xf3\x01j\x01\x05\x09\xfe\x02",
        b"\x17\x01p\x02\x02/a\x02\x01f\x01v\x01g\xc0\x01\x02/b\x01\x01f\x00",
        b"\x16\x01h\x01\x01f\x01v\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\xf2*3\r\n$4\r\nHDEL\r\n$1\r\nh\r\n$10\r\n01234\r\n789\r\n",
    ])
}

#[test]
fn hashes_get_their_names_from_templates_in_any_database() {
    let expected = [
        Record::Key(key(0, "l", None), hash(&[("a", "1"), ("bb", "x")])),
        Record::Key(key(1, "r", Some(9)), hash(&[("a", "2"), ("bb", "y")])),
        Record::Key(key(1, "o", None), hash(&[("5", "z")])),
        Record::Key(key(1, "i", None), hash(&[("f", "v")])),
    ];
    assert_eq!(read(&redis_file()[..]).unwrap(), expected);
}

#[test]
fn a_missing_or_invalid_template_is_corruption() {
    let cases: [&[&[u8]]; 6] = [
        &[b"REDIS0015", LISTPACK_KEY],
        &[b"REDIS0015\xf2\x07\x01\x01a", LISTPACK_KEY],
        &[b"REDIS0015", TEMPLATE, TEMPLATE],
        &[b"REDIS0015\xf2\x07\x00"],
        &[b"REDIS0015\xf2\x07\x02\x01a\x01a"],
        &[b"REDIS0014", TEMPLATE],
    ];
    for case in cases {
        let error = read(&with_end(case)[..]).unwrap_err();
        assert!(matches!(error.problem, Problem::Corrupt), "{case:?}: {error}");
    }
}

#[test]
fn a_large_hash_with_a_template_comes_in_bounded_parts() {
    const FIELDS: usize = 20_000;
    let text = |prefix: &str, number: usize| Blob(format!("{prefix}{number}").into());
    let (mut names, mut values) = (Encoder::default(), Encoder::default());
    names.number(FIELDS as u64);
    for number in 0..FIELDS {
        names.string(&text("f", number));
        values.string(&text("v", number));
    }
    let expected: Vec<_> = (0..FIELDS)
        .map(|number| Field { name: text("f", number), value: text("v", number), expires_ms: None })
        .collect();
    let referring = with_end(&[b"REDIS0015\xf2\x03", &names.output, b"\x20\x01k\x03", &values.output]);
    let including = with_end(&[b"REDIS0015\x1f\x01k\x01", &names.output, &values.output]);
    for file in [referring, including] {
        let mut reader = Reader::new(&file[..]).unwrap();
        let Some(Record::Key(_, mut value)) = reader.next_record().unwrap() else { panic!("the key is missing") };
        assert!(value.length() <= 8_200);
        while let Some(part) = reader.next_part().unwrap() {
            assert!(part.length() <= 8_200);
            assert!(value.append(part));
        }
        assert!(value == Value::Hash(expected.clone()));
        assert_eq!(reader.next_record().unwrap(), None);
    }
}

#[test]
fn a_path_hash_is_skipped_and_a_command_is_read() {
    let expected = [
        Record::SlotImport(vec![5..=9]),
        Record::Unsupported(key(2, "p", None), Unsupported::PathHash),
        Record::Key(key(2, "h", None), hash(&[("f", "v")])),
        Record::Command(2, vec!["HDEL".into(), "h".into(), "01234\r\n789".into()]),
    ];
    assert_eq!(read(&valkey_file()[..]).unwrap(), expected);
}

#[test]
fn a_malformed_command_is_corruption() {
    for command in ["*0\r\n", "*\r\n", "*-1\r\n", "*1\r\n$1\r\nab\r\n", "*1\r\n+a\r\n", "*99999999999999999999\r\n"] {
        let error = read(&with_end(&[b"VALKEY081\xf2", command.as_bytes()])[..]).unwrap_err();
        assert!(matches!(error.problem, Problem::Corrupt), "{command:?}: {error}");
    }
}

#[test]
fn known_records_are_read_in_any_later_version() {
    for (header, file) in
        [(b"REDIS0015", file_with_every_opcode()), (b"REDIS0079", redis_file()), (b"VALKEY999", valkey_file())]
    {
        let later = with_end(&[header, &file[HEADER_BYTES..file.len() - 9]]);
        assert_eq!(read(&later[..]).unwrap(), read(&file[..]).unwrap());
    }
    let never_evicted = with_end(&[b"REDIS0016\xfc\x09\0\0\0\0\0\0\0\xf1\x00\x01k\x01v"]);
    assert_eq!(read(&never_evicted[..]).unwrap(), [Record::Key(key(0, "k", Some(9)), Value::String("v".into()))]);
}

#[test]
fn an_unknown_type_ends_the_file_at_its_key() {
    for (header, tag, version) in [(b"REDIS0017", 34, 17), (b"VALKEY082", 24, 82)] {
        let file = with_end(&[header, b"\xfe\x03\x00\x01a\x01v", &[tag], b"\x03new\x01\x01m"]);
        let mut reader = Reader::new(&file[..]).unwrap();
        assert!(matches!(reader.next_record(), Ok(Some(Record::Key(..)))));
        let error = reader.next_record().unwrap_err();
        let Problem::UnknownType { database, tag: found, version: of } = error.problem else { panic!("{error}") };
        assert_eq!((database, found, of, error.key), (3, tag, version, Some("new".into())));
    }
}

#[test]
fn an_unknown_opcode_is_not_taken_for_a_key() {
    for (header, opcode) in [(b"REDIS0017", 240), (b"VALKEY082", 241)] {
        let error = read(&with_end(&[header, &[opcode], b"\x01a"])[..]).unwrap_err();
        assert!(matches!(error.problem, Problem::UnknownOpcode { .. }) && error.key.is_none(), "{error}");
    }
}

#[test]
fn every_truncation_is_refused_with_its_offset() {
    for file in [redis_file(), valkey_file()] {
        for len in 0..file.len() {
            let error = read(&file[..len]).unwrap_err();
            assert!(matches!(error.problem, Problem::Truncated) && error.offset == len as u64, "{len}: {error}");
        }
    }
}
