//! What must hold for every registered data type.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::Now;

use super::{Kind, StoredValue};
use crate::commands::execute;
use crate::keyspace::Keyspace;
use crate::rdb;

/// Commands that build a value in the key `k`, and one more that changes it.
fn sample(kind: Kind) -> (&'static [&'static str], &'static str) {
    match kind {
        Kind::String => (&["SET k value"], "APPEND k s"),
        Kind::Bloom => (&["BF.RESERVE k 0.001 1", "BF.MADD k a b"], "BF.ADD k c"),
        Kind::Hash => (&["HSET k a 1 b 2", "HPEXPIREAT k 5000 FIELDS 1 b"], "HPERSIST k FIELDS 1 b"),
        Kind::List => (&["RPUSH k a b a"], "LMOVE k k LEFT RIGHT"),
        Kind::Set => (&["SADD k a b"], "SREM k a"),
        Kind::SortedSet => (&["ZADD k 1.5 a -inf b"], "ZINCRBY k 1 a"),
        Kind::Stream => {
            (&["XADD k 1-1 f v", "XGROUP CREATE k g 0", "XREADGROUP GROUP g c STREAMS k >"], "XACK k g 1-1")
        }
        Kind::Json => (&[r#"JSON.SET k $ {"b":[1,0.5],"a":null}"#], "JSON.ARRPOP k .b"),
    }
}

fn run(keyspace: &mut Keyspace, arguments: &[Bytes]) -> Reply {
    let executed = execute(keyspace, Now { wall_ms: 1_000, ..Now::default() }, arguments);
    executed.changes.iter().for_each(|change| keyspace.apply(change));
    assert!(!matches!(executed.reply, Reply::Error(_)), "{arguments:?}: {:?}", executed.reply);
    executed.reply
}

fn run_line(keyspace: &mut Keyspace, line: &'static str) -> Reply {
    run(keyspace, &line.split(' ').map(Bytes::from).collect::<Vec<_>>())
}

fn built(kind: Kind) -> Keyspace {
    let mut keyspace = Keyspace::default();
    for &line in sample(kind).0 {
        run_line(&mut keyspace, line);
    }
    keyspace
}

fn stored(keyspace: &Keyspace) -> StoredValue<'_> {
    StoredValue::of(keyspace, keyspace.peek(b"k").expect("the key exists"))
}

#[test]
fn no_two_types_share_a_name_or_an_rdb_encoding() {
    let (mut names, mut tags) = (BTreeSet::new(), BTreeSet::new());
    for kind in Kind::ALL {
        let descriptor = kind.descriptor();
        assert!(names.insert(descriptor.name.to_ascii_lowercase()), "{kind:?}");
        assert!(descriptor.rdb_tags.iter().all(|tag| tags.insert(*tag)), "{kind:?}");
        assert!(descriptor.rdb_modules.iter().all(|id| id.kind() == Some(kind)), "{kind:?}");
    }
}

#[test]
fn released_types_keep_their_codes() {
    assert_eq!(Kind::ALL.map(Kind::name)[..6], ["string", "list", "set", "zset", "hash", "stream"]);
}

#[test]
fn the_length_of_a_value_is_what_its_length_command_replies() {
    for kind in Kind::ALL {
        let mut keyspace = built(kind);
        let reply = run(&mut keyspace, &[kind.descriptor().length_command.into(), "k".into()]);
        for length in [stored(&keyspace).length(), stored(&keyspace).to_value().length()] {
            assert_eq!(reply, Reply::Integer(length as i64), "{kind:?}");
        }
    }
}

#[test]
fn a_value_returns_from_its_dump() {
    for kind in Kind::ALL {
        let (keyspace, mut restored) = (built(kind), Keyspace::default());
        let (value, dump) = (stored(&keyspace).to_value(), stored(&keyspace).dump());
        assert_eq!((value.kind(), &rdb::encode_payload(&value)), (kind, &dump));
        run(&mut restored, &["RESTORE".into(), "k".into(), "0".into(), dump.into()]);
        assert_eq!(stored(&restored).to_value(), value);
    }
}

#[test]
fn a_change_shows_in_the_digest() {
    for kind in Kind::ALL {
        let mut keyspace = built(kind);
        let before = stored(&keyspace).to_value();
        run_line(&mut keyspace, sample(kind).1);
        let after = stored(&keyspace).to_value();
        assert_ne!(before.digest(b"k", None), after.digest(b"k", None), "{kind:?}");
    }
}
