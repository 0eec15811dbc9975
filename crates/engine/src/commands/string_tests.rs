//! What the comparison with Valkey cannot see in the string, bitmap and HyperLogLog commands: their cost and their limits.

use bytes::Bytes;
use keyval_messages::changes::put_change;
use keyval_messages::client::Reply;
use keyval_types::Now;

use super::{CommandError, errors, execute};
use crate::keyspace::Keyspace;

/// Two blocks and a header, with room for the framing.
const MAX_SMALL_WRITE_BYTES: usize = 2_000;

/// Executes a command and commits it. Returns its reply and the size of its changes in the replication format.
fn run(keyspace: &mut Keyspace, line: &str) -> (Reply, usize) {
    let arguments: Vec<Bytes> = line.split(' ').map(|argument| argument.to_owned().into()).collect();
    let (executed, mut encoded) = (execute(keyspace, Now::default(), &arguments), Vec::new());
    for change in &executed.changes {
        keyspace.apply(change);
        put_change(&mut encoded, change.into());
    }
    (executed.reply, encoded.len())
}

#[track_caller]
fn assert_small_write(keyspace: &mut Keyspace, line: &str, expected: Reply) {
    let (reply, bytes) = run(keyspace, line);
    assert_eq!(reply, expected, "{line}");
    assert!((1..MAX_SMALL_WRITE_BYTES).contains(&bytes), "{line} replicates {bytes} bytes");
}

#[track_caller]
fn assert_refused(keyspace: &mut Keyspace, line: &str, text: &str) {
    let result = run(keyspace, line);
    assert!(matches!(&result, (Reply::Error(error), 0) if error.contains(text)), "{result:?}");
}

#[test]
fn a_small_change_of_a_long_string_replicates_a_bounded_number_of_bytes() {
    let (mut keyspace, mut model) = (Keyspace::new(), "x".repeat(1 << 20));
    run(&mut keyspace, &format!("SET k {model}"));
    run(&mut keyspace, "APPEND k first");
    model += "first";
    for number in 0..50 {
        let suffix = format!("{number:0100}");
        model += &suffix;
        assert_small_write(&mut keyspace, &format!("APPEND k {suffix}"), Reply::Integer(model.len() as i64));
    }
    assert_small_write(&mut keyspace, "SETRANGE k 895 ab", Reply::Integer(model.len() as i64));
    assert_small_write(&mut keyspace, "SETBIT k 7 1", Reply::Integer(0));
    model.replace_range(895..897, "ab");
    model.replace_range(..1, "y");
    assert_eq!(run(&mut keyspace, "GET k").0, Reply::text(model));
}

#[test]
fn the_zeros_before_the_last_bit_are_not_stored() {
    let mut keyspace = Keyspace::new();
    assert_small_write(&mut keyspace, "SETBIT k 4294967295 1", Reply::Integer(0));
    assert_small_write(&mut keyspace, "BITOP OR copy k missing", Reply::Integer(512 << 20));
    for (line, expected) in [
        ("STRLEN copy", 512 << 20),
        ("BITCOUNT copy", 1),
        ("BITPOS copy 1", 4_294_967_295),
        ("BITPOS copy 0 -1 -1 BIT", -1),
        ("GETBIT copy 4294967295", 1),
    ] {
        assert_eq!(run(&mut keyspace, line), (Reply::Integer(expected), 0), "{line}");
    }
    assert_refused(&mut keyspace, "INCR k", "not an integer");
    assert_refused(&mut keyspace, "INCRBYFLOAT k 1", "not a valid float");
    for line in ["APPEND k x", "SETRANGE k 536870911 xy", "BITFIELD k SET u8 4294967295 1"] {
        assert_refused(&mut keyspace, line, "exceeds maximum allowed size");
    }
}

#[test]
fn work_beyond_a_limit_is_refused() {
    let mut keyspace = Keyspace::new();
    run(&mut keyspace, &format!("MSET long {} medium {}", "x".repeat(2 << 20), "x".repeat(11_585)));
    assert_refused(&mut keyspace, "LCS medium medium", "Insufficient memory");
    assert_refused(&mut keyspace, "LCS long missing", "too long for LCS");
    assert_refused(&mut keyspace, &format!("BITOP OR k{}", " long".repeat(513)), "more than 1 GiB");
    assert_refused(&mut keyspace, &format!("PFCOUNT{}", " k".repeat(10_001)), "too many keys");
}

#[test]
fn lcs_takes_the_longest_strings_that_valkey_takes() {
    let mut keyspace = Keyspace::new();
    run(&mut keyspace, &format!("MSET a {} b {}", "xy".repeat(5_792), "yx".repeat(5_792)));
    assert_eq!(run(&mut keyspace, "LCS a b LEN").0, Reply::Integer(11_583));
}

#[test]
fn a_dense_hyperloglog_replicates_only_what_changes_and_counting_writes_nothing() {
    let mut keyspace = Keyspace::new();
    let elements: String = (0..99_000).map(|number| format!(" {number}")).collect();
    run(&mut keyspace, &format!("PFADD k{elements}"));
    let writes = (99_000..100_000).map(|number| run(&mut keyspace, &format!("PFADD k {number}")).1);
    let writes: Vec<usize> = writes.filter(|bytes| *bytes > 0).collect();
    assert!(writes.len() > 50 && writes[1..].iter().all(|bytes| *bytes < MAX_SMALL_WRITE_BYTES), "{writes:?}");
    assert_eq!(run(&mut keyspace, "PFCOUNT k"), (Reply::Integer(99_565), 0));
}

#[test]
fn getex_checks_its_expiry_even_if_the_key_is_missing() {
    let mut keyspace = Keyspace::new();
    for line in ["GETEX k EX 0", "GETEX k PXAT -1", "GETEX k EX 9223372036854775807"] {
        assert_eq!(run(&mut keyspace, line).0, errors::invalid_expire("getex"), "{line}");
    }
    assert_eq!(run(&mut keyspace, "GETEX k EX x").0, CommandError::NotAnInteger.into());
    assert_eq!(run(&mut keyspace, "GETEX k EX 1"), (Reply::Null, 0));
}
