//! The records in which each type is stored. Replication, both archives and backups carry them as they are.

use bytes::Bytes;
use keyval_engine::commands::{Args, Call, ChangeLog, Options, ReplyWriter, Txn};
use keyval_engine::keyspace::{Keyspace, is_deferred_write};
use keyval_messages::changes::{put_change, read_all};
use keyval_messages::client::Reply;
use keyval_types::Now;

use super::golden::Golden;

const NEVER_PACKED: &str = "hash-with-expiry";

/// For each type: the commands that write it, and one that reads all of it.
const TYPES: [(&str, &[&str], &str); 9] = [
    ("hash", &["HSET k a 1 b 22"], "HMGET k a b"),
    (NEVER_PACKED, &["HSET k a 1 b 22", "HPEXPIREAT k 4102444800000 FIELDS 1 b"], "HPEXPIRETIME k FIELDS 2 a b"),
    ("list", &["RPUSH k b dd", "LPUSH k a", "LINSERT k BEFORE dd c", "PEXPIREAT k 4102444800000"], "LRANGE k 0 -1"),
    ("bloom", &["BF.RESERVE k 0.001 1", "BF.MADD k a b"], "DUMP k"),
    ("set", &["SADD k a 22 c", "SREM k c"], "SMEMBERS k"),
    ("zset", &["ZADD k -1.5 a 2 bb inf c"], "ZRANGE k 0 -1 WITHSCORES"),
    (
        "stream",
        &["XADD k 1-2 a 1", "XADD k 3-4 b 22", "XGROUP CREATE k g 0", "XREADGROUP GROUP g c STREAMS k >", "XDEL k 1-2"],
        "XINFO STREAM k FULL",
    ),
    ("string", &["SETRANGE k 1792 ab", "SETRANGE k 1 c"], "GET k"),
    (
        "json",
        &[
            r#"JSON.SET k $ {"z":[null,true,false,-129,0.5,"a"],"text":"longer-than-what-stays-inline","o":{"a":1}}"#,
            "JSON.ARRAPPEND k .z 1.5 2.5 3.5 4.5 5.5",
        ],
        "JSON.GET k",
    ),
];

/// Runs a command, and appends its changes to `bytes` as an archive would.
fn run(keyspace: &mut Keyspace, packed_bytes: usize, command: &str, bytes: &mut Vec<u8>) -> Reply {
    let arguments: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    let (mut log, mut reply) = (ChangeLog::default(), ReplyWriter::building());
    let mut txn = Txn::new(keyspace, &mut log, Now { wall_ms: 1_700_000_000_000, ..Now::default() });
    txn.configure(Options { packed_bytes, ..Options::default() });
    Call::new(Args(&arguments)).expect("a data command").run(&mut txn, &mut reply).expect("it succeeds");
    let changes = log.to_changes();
    log.roll_back(keyspace);
    for change in &changes {
        keyspace.apply(change);
        put_change(bytes, change.into());
    }
    reply.take_value().expect("a reply")
}

#[test]
fn collections_keep_their_records_and_digests() {
    let mut golden = Golden::open("collections.txt");
    for (form, packed_bytes) in [("packed", 960), ("large", 0)] {
        for (type_name, writes, read) in
            TYPES.into_iter().filter(|(name, ..)| (*name, form) != (NEVER_PACKED, "packed"))
        {
            let (name, mut keyspace, mut bytes) = (format!("{type_name}/{form}"), Keyspace::new(), Vec::new());
            for command in writes {
                run(&mut keyspace, packed_bytes, command, &mut bytes);
            }
            let collection = keyspace.collection(keyspace.peek(b"k").expect("the key")).expect("a collection");
            assert_eq!(collection.is_packed(), form == "packed", "{name}");

            let mut loaded = Keyspace::new();
            read_all(Bytes::from(golden.bytes(&name, &bytes)))
                .expect("changes")
                .iter()
                .for_each(|one| loaded.apply(one));
            golden.bytes(&format!("{name}/digest"), &loaded.digest().to_be_bytes());
            let read = |keyspace: &mut Keyspace| run(keyspace, packed_bytes, read, &mut Vec::new());
            assert_eq!(read(&mut loaded), read(&mut keyspace), "{name}");
        }
    }
    golden.finish();
}

/// The commands that write tombstones or the log of a Bloom filter, and one that reads the result.
const DEFERRED_WRITES: [(&str, &[&str], &str); 4] = [
    ("list", &["RPUSH k a b c d e f g h", "LTRIM k 0 3", "RPUSH k x"], "LRANGE k 0 -1"),
    ("zset", &["ZADD k 1 a 2 bb 3 c 4 d 5 e 6 f 7 g", "ZREMRANGEBYRANK k 1 5", "ZADD k 4 x"], "ZRANGE k 0 -1"),
    ("stream", &["XADD k 1 a 1", "XADD k 2 a 2", "XADD k 3 a 3", "XADD k 4 a 4", "XTRIM k MAXLEN 1"], "XRANGE k - +"),
    ("bloom", &["BF.RESERVE k 0.01 10000", "BF.MADD k a b", "BF.ADD k c"], "BF.MEXISTS k a b c d"),
];

#[test]
fn a_packed_hash_with_expiries_keeps_its_record_and_digest() {
    let mut golden = Golden::open("packed-expiries.txt");
    let mut keyspace = Keyspace::new();
    let mut bytes = Vec::new();
    for command in ["HSET k a 1 b 2", "HPEXPIREAT k 4102444800000 FIELDS 1 b"] {
        run(&mut keyspace, 960, command, &mut bytes);
    }
    let mut loaded = Keyspace::new();
    read_all(Bytes::from(golden.bytes("hash", &bytes))).expect("changes").iter().for_each(|one| loaded.apply(one));
    golden.bytes("hash/digest", &loaded.digest().to_be_bytes());
    assert_eq!((loaded.element_count(), loaded.next_field_expiry()), (0, Some(4_102_444_800_000)));
    golden.finish();
}

#[test]
fn tombstones_and_the_logs_of_filters_keep_their_records_and_digests() {
    let mut golden = Golden::open("deferred-writes.txt");
    for (name, writes, read) in DEFERRED_WRITES {
        let mut keyspace = Keyspace::new();
        let mut bytes = Vec::new();
        for command in writes {
            run(&mut keyspace, 0, command, &mut bytes);
        }
        let recorded = read_all(Bytes::from(golden.bytes(name, &bytes))).expect("changes");
        assert!(recorded.iter().any(|change| is_deferred_write(change.into())), "{name}");

        let mut loaded = Keyspace::new();
        recorded.iter().for_each(|change| loaded.apply(change));
        golden.bytes(&format!("{name}/digest"), &loaded.digest().to_be_bytes());
        let read = |keyspace: &mut Keyspace| run(keyspace, 0, read, &mut Vec::new());
        assert_eq!(read(&mut loaded), read(&mut keyspace), "{name}");
    }
    golden.finish();
}
