//! Round trips of every type through both export formats and through the writer, against an engine in this process.

use bytes::{Bytes, BytesMut};
use keyval_client::ClientError;
use keyval_engine::keyspace::Keyspace;
use keyval_engine::values::Kind;
use keyval_engine::values::stream::items::StreamItem;
use keyval_messages::client::Reply;
use keyval_os::clock::wall_ms;
use keyval_types::{Database, Now, Slot};

use super::assembly::Assembler;
use super::heads::Outcome;
use super::import::Entry;
use super::scalars::Blob;
use super::staging::WriteStep;
use super::value::{Key, KeyPart, Value};
use super::writing::Write;
use super::{digest, extract, items, lines};

/// Sample keys of every type, exactly as an export writes them.
const LINES: &[&str] = &[
    concat!(
        r#"{"key":"bloom","type":"MBbloom--","value":[{"header":{"hex":"010000000000000001000000050000000200000008000000"#,
        r#"00000000400000000000000001000000000000009a9999999999a93f4af7d49edef01840050000000a0000000000000000"}},"#,
        r#"{"chunk":{"offset":0,"bytes":{"hex":"01080080000420"}}}]}"#,
    ),
    r#"{"key":"string","value":{"hex":"00ff"},"expires_ms":4102444800000}"#,
    r#"{"key":"hash","type":"hash","value":[{"field":"","value":{"hex":"80"}},{"field":"b","value":"2","expires_ms":4102444800000}]}"#,
    r#"{"key":{"hex":"7b7dff"},"type":"list","value":["b","a","b",{"hex":"ff"}],"expires_ms":4102444800001}"#,
    r#"{"key":"document","type":"ReJSON-RL","value":"{\"b\":[1,0.1,null],\"a\":\"x\"}","expires_ms":4102444800000}"#,
    r#"{"key":"","type":"set","value":["a",{"hex":"fe"}]}"#,
    concat!(
        r#"{"key":"zset","type":"zset","value":[{"member":"a","score":"-inf"},{"member":"b","score":5e-324},"#,
        r#"{"member":"c","score":0.30000000000000004},{"member":"d","score":2.0},{"member":"e","score":"inf"}]}"#,
    ),
    r#"{"key":"empty","type":"stream","value":[{"state":{"last_id":"0-0","entries_added":0,"max_deleted_id":"0-0"}}]}"#,
    // Entry 1-0 was trimmed and 3-0 was deleted, while both were pending.
    concat!(
        r#"{"key":"stream","type":"stream","value":[{"entry":{"id":"2-0","fields":["a","1","a",{"hex":"ff"}]}},"#,
        r#"{"entry":{"id":"4-7","fields":["b","2"]}},{"state":{"last_id":"9-0","entries_added":6,"max_deleted_id":"3-0"}},"#,
        r#"{"group":{"name":"a b","last_delivered_id":"4-7","entries_read":5}},{"consumer":{"name":"alice"}},"#,
        r#"{"pending":{"id":"1-0","delivered_ms":1700000000000,"deliveries":3}},"#,
        r#"{"pending":{"id":"4-7","delivered_ms":1700000000001,"deliveries":0}},{"consumer":{"name":"bob"}},"#,
        r#"{"pending":{"id":"3-0","delivered_ms":1700000000002,"deliveries":1}},{"consumer":{"name":"carol"}},"#,
        r#"{"group":{"name":"idle","last_delivered_id":"0-0"}}]}"#,
    ),
    concat!(
        r#"{"key":"trimmed","type":"stream","value":[{"state":{"last_id":"5-0","entries_added":1,"max_deleted_id":"0-0"}},"#,
        r#"{"group":{"name":"g","last_delivered_id":"5-0","entries_read":1}},{"consumer":{"name":"c"}},"#,
        r#"{"pending":{"id":"5-0","delivered_ms":1700000000000,"deliveries":1}}]}"#,
    ),
    // Entry 2-0 was released and then deleted. Entry 1-0 is gone, and its producer is still remembered.
    concat!(
        r#"{"key":"queue","type":"stream","value":[{"entry":{"id":"3-0","fields":["a","1"]}},"#,
        r#"{"state":{"last_id":"3-0","entries_added":3,"max_deleted_id":"2-0"}},{"group":{"name":"g","last_delivered_id":"3-0"}},"#,
        r#"{"released":{"id":"3-0","deliveries":9223372036854775807}},{"released":{"id":"2-0","deliveries":0}},"#,
        r#"{"idempotency":{"duration_seconds":60,"max_size":2}},{"produced":{"producer":"p","iid":"b","id":"1-0"}},"#,
        r#"{"produced":{"producer":"p","iid":{"hex":"ff"},"id":"3-0"}}]}"#,
    ),
    // XSETID has lowered the stream's last id below that of a pending entry.
    concat!(
        r#"{"key":"rewound","type":"stream","value":[{"entry":{"id":"1-0","fields":["a","1"]}},"#,
        r#"{"state":{"last_id":"2-0","entries_added":2,"max_deleted_id":"2-0"}},"#,
        r#"{"group":{"name":"g","last_delivered_id":"5-0"}},{"consumer":{"name":"c"}},"#,
        r#"{"pending":{"id":"5-0","delivered_ms":1700000000000,"deliveries":1}}]}"#,
    ),
];

fn import(text: &str) -> Result<Vec<Key>, String> {
    let mut assembler = Assembler::default();
    let keys = lines::Lines::new(text.as_bytes(), usize::MAX).map(|(_, entry)| match entry? {
        Entry::Key(part) => assembler.add(part),
        Entry::Library(_) | Entry::Index(_) => Ok(None),
    });
    let keys = keys.filter_map(Result::transpose).collect::<Result<_, _>>()?;
    assembler.finish().map(|()| keys)
}

fn samples() -> Vec<Key> {
    import(&LINES.join("\n")).unwrap()
}

/// A list so long that it takes several lines in an export, and several batches to write.
fn long_list() -> Key {
    let elements = (0..2_500).map(|number| Blob(format!("{number:060}").into())).collect();
    Key { name: "long".into(), value: Value::List(elements), expires_ms: None }
}

#[derive(Default)]
struct Engine(Keyspace);

impl Engine {
    fn call(&mut self, arguments: &[Bytes]) -> Outcome {
        let now = Now { wall_ms: wall_ms(), ..Now::default() };
        let executed = keyval_engine::commands::execute(&mut self.0, now, arguments);
        executed.changes.iter().for_each(|change| self.0.apply(change));
        match executed.reply {
            Reply::Error(why) => Outcome::Refused(ClientError::Refused(why.into_owned())),
            reply => Outcome::Done(reply),
        }
    }

    fn run(&mut self, command: &[u8]) -> Outcome {
        let Ok(Some(Reply::Array(arguments))) = keyval_resp::decode(&mut BytesMut::from(command)) else { panic!() };
        let bytes = |argument| if let Reply::Bulk(bytes) = argument { bytes } else { panic!("{argument:?}") };
        self.call(&arguments.into_iter().map(bytes).collect::<Vec<_>>())
    }

    /// Writes a key to the engine, and returns the final step. `send` runs each command, or simulates its failure.
    fn write(&mut self, key: &Key, mut send: impl FnMut(&mut Self, &[u8]) -> Outcome) -> WriteStep {
        let mut write = Write::new(key);
        loop {
            let outcomes = write.batch().iter().map(|command| send(self, command)).collect();
            match write.advance(outcomes) {
                WriteStep::Continue | WriteStep::Wait(_) => {}
                end => return end,
            }
        }
    }

    fn keys(&self) -> Vec<Key> {
        extract::keys(&self.0).map(without_consumer_times).collect()
    }

    fn temporary_keys(&self) -> Vec<Bytes> {
        self.keys().into_iter().map(|key| key.name).filter(|name| name.starts_with(b"keyval-staging:")).collect()
    }
}

/// An export has no times of consumers, and no counters of producers.
fn without_consumer_times(mut key: Key) -> Key {
    let Value::Stream(items) = &mut key.value else { return key };
    for item in items {
        if let StreamItem::Consumer(consumer) = item {
            (consumer.seen_ms, consumer.active_ms) = (0, None);
        } else if let StreamItem::Idempotency(idempotency) = item {
            (idempotency.added, idempotency.duplicates) = (0, 0);
        }
    }
    key
}

fn error() -> ClientError {
    ClientError::Refused("injected".into())
}

#[test]
fn every_type_has_a_sample() {
    let kinds: Vec<Kind> = samples().iter().map(|key| key.value.kind()).collect();
    for kind in Kind::ALL {
        assert!(kinds.contains(&kind), "{kind:?}");
    }
}

#[test]
fn an_export_writes_the_lines_that_were_imported() {
    for (key, expected) in samples().into_iter().zip(LINES) {
        assert_eq!(key.into_parts().map(|part| lines::line(&part)).collect::<Vec<_>>(), [*expected]);
    }
}

#[test]
fn a_long_collection_is_split_into_parts_and_joined_again() {
    let lines: Vec<String> = long_list().into_parts().map(|part| lines::line(&part)).collect();
    assert!(lines.len() == 3 && lines[2].starts_with(r#"{"key":"long","type":"list","part":3,"parts":3,"value":["#));
    assert_eq!(import(&lines.join("\n")), Ok(vec![long_list()]));
}

#[test]
fn every_type_returns_from_cbor() {
    let parts: Vec<_> = samples().into_iter().chain([long_list()]).flat_map(Key::into_parts).collect();
    let bytes: Vec<u8> = parts.iter().flat_map(items::item).collect();
    assert_eq!(
        items::Items::new(&bytes[..], usize::MAX).collect::<Result<Vec<_>, _>>(),
        Ok(parts.into_iter().map(Entry::Key).collect())
    );
}

#[test]
fn a_bad_collection_is_refused_with_its_cause() {
    let entry = r#"{"entry":{"id":"2-0","fields":["a","1"]}}"#;
    let consumer = r#"{"group":{"name":"g","last_delivered_id":"0-0"}},{"consumer":{"name":"c"}}"#;
    let pending = r#"{"pending":{"id":"1-0","delivered_ms":1,"deliveries":1}}"#;
    let state =
        |last, added| format!(r#"{{"state":{{"last_id":"{last}","entries_added":{added},"max_deleted_id":"0-0"}}}}"#);
    for (type_name, elements, why) in [
        ("json", "", "unknown type `json`"),
        ("list", "", "a list cannot be empty"),
        ("list", "[]", "expected a string"),
        ("set", r#""a",{"hex":"61"}"#, "the member `a` appears twice"),
        ("hash", r#""a""#, "expected an object with the fields field and value"),
        ("hash", r#"{"field":"a","value":"1","expires_ms":60000}"#, "looks like a TTL"),
        ("zset", r#"{"member":"a","score":"nan"}"#, "a score must be a number"),
        ("stream", r#"{"entry":{"id":"*","fields":["a","1"]}}"#, "`*` is not a stream id"),
        ("stream", r#"{"entry":{"id":"1-0","fields":["a"]}}"#, "pairs"),
        ("stream", &format!("{entry},{entry}"), "must be greater than 2-0"),
        ("stream", &format!("{consumer},{entry}"), "must precede"),
        ("stream", &format!("{entry},{}", state("1-0", 1)), "last_id 1-0 must be at least 2-0"),
        ("stream", &format!("{entry},{}", state("2-0", 0)), "entries_added must be at least 1"),
        ("stream", pending, "must follow its consumer"),
        ("stream", &format!("{consumer},{pending},{pending}"), "appears twice in its group"),
    ] {
        let error = import(&format!(r#"{{"key":"k","type":"{type_name}","value":[{elements}]}}"#)).unwrap_err();
        assert!(error.contains(why), "{elements}: {error}");
    }
}

#[test]
fn missing_or_misplaced_parts_are_refused() {
    let part = |key, number| format!(r#"{{"key":"{key}","type":"list","part":{number},"parts":3,"value":["x"]}}"#);
    for (parts, why) in [
        (vec![part("a", 1), part("a", 2)], "the file ends after part 2 of 3"),
        (vec![part("a", 2)], "does not follow part 1"),
        (vec![part("a", 0)], "there is no part 0"),
        (vec![part("a", 1), part("a", 3)], "expected part 2 of 3"),
        (vec![part("a", 1), part("b", 2)], "expected part 2 of 3"),
        (vec![part("a", 1), part("a", 2).replace("list", "set")], "the same type"),
    ] {
        let error = import(&parts.join("\n")).unwrap_err();
        assert!(error.contains(why), "{parts:?}: {error}");
    }
}

#[test]
fn every_key_is_rebuilt_exactly_within_its_slot() {
    for key in samples().into_iter().chain([long_list()]) {
        let mut engine = Engine::default();
        let step = engine.write(&key, |engine, command| {
            let outcome = engine.run(command);
            assert!(engine.temporary_keys().iter().all(|name| Slot::of_key(name) == Slot::of_key(&key.name)));
            outcome
        });
        assert!(matches!(step, WriteStep::Written), "{step:?}");
        assert_eq!(engine.keys(), [key]);
    }
}

#[test]
fn a_fault_at_any_command_leaves_the_key_exact_and_no_temporary_key() {
    type Fault = fn(&mut Engine, &[u8]) -> Outcome;
    let rejected: Fault = |_, _| Outcome::NotApplied(error());
    let lost_request: Fault = |_, _| Outcome::Uncertain(error());
    let lost_reply: Fault = |engine, command| {
        engine.run(command);
        Outcome::Uncertain(error())
    };
    for key in samples().into_iter().chain([long_list()]) {
        let mut commands = 0;
        Engine::default().write(&key, |engine, command| {
            commands += 1;
            engine.run(command)
        });
        // Each kind of failure, with how many consecutive commands it hits: one, or enough to outlast a batch.
        let faults = [(rejected, 1), (rejected, 5), (lost_request, 1), (lost_reply, 1), (lost_reply, 5)];
        for (first, (fault, length)) in (1..=commands).flat_map(|first| faults.map(|fault| (first, fault))) {
            let (mut engine, mut sent) = (Engine::default(), 0);
            let step = engine.write(&key, |engine, command| {
                sent += 1;
                if (first..first + length).contains(&sent) { fault(engine, command) } else { engine.run(command) }
            });
            assert!(matches!(step, WriteStep::Written), "{:?}, command {first}: {step:?}", key.name);
            assert!(engine.keys() == std::slice::from_ref(&key), "{:?}, command {first}", key.name);
        }
    }
}

#[test]
fn a_temporary_key_has_a_ttl_and_its_eviction_never_shortens_the_result() {
    for (evictions, is_written) in [(1, true), (usize::MAX, false)] {
        let (mut engine, mut evicted) = (Engine::default(), 0);
        let step = engine.write(&long_list(), |engine, command| {
            let outcome = engine.run(command);
            if evicted < evictions && command.starts_with(b"*3\r\n$7\r\nPEXPIRE") {
                let [key] = &engine.keys()[..] else { panic!("only the temporary key exists") };
                assert!(key.expires_ms.is_some());
                engine.call(&["DEL".into(), key.name.clone()]);
                evicted += 1;
            }
            outcome
        });
        match step {
            WriteStep::Failed(why) => assert!(!is_written && why.to_string().contains("eviction"), "{why}"),
            _ => assert!(is_written),
        }
        assert_eq!(engine.keys(), Vec::from_iter(is_written.then(long_list)));
    }
}

#[test]
fn the_digest_of_a_string_is_the_keyspaces_in_either_form() {
    let (mut plain, mut blocks) = (Engine::default(), Engine::default());
    plain.call(&["SET".into(), "key".into(), [&[0; 5_000][..], b"x"].concat().into()]);
    blocks.call(&["SETRANGE", "key", "5000", "x"].map(Bytes::from));
    assert!(blocks.0.peek(b"key").unwrap().is_collection());
    for engine in [&plain, &blocks] {
        assert_eq!(digest::of(&engine.keys()[0]), plain.0.digest());
    }
}

#[test]
fn the_digest_changes_with_every_digit_of_a_value_and_with_the_order_of_a_list_only() {
    let digest = |line: &str| import(line).ok().map(|keys| (digest::of(&keys[0]), keys));
    for line in LINES {
        let (original, keys) = digest(line).unwrap();
        for (at, digit) in line.match_indices(|letter: char| letter.is_ascii_digit()) {
            let changed = format!("{}{}{}", &line[..at], if digit == "8" { "9" } else { "8" }, &line[at + 1..]);
            assert!(digest(&changed).is_none_or(|other| other.1 == keys || other.0 != original), "{changed}");
        }
    }
    let of =
        |type_name, elements| digest(&format!(r#"{{"key":"k","type":"{type_name}","value":{elements}}}"#)).unwrap().0;
    assert_eq!(of("set", "[1,2]"), of("set", "[2,1]"));
    assert_ne!(of("list", "[1,2]"), of("list", "[2,1]"));
    assert_ne!(of("list", "[1,23]"), of("list", "[12,3]"));
}

#[test]
fn expired_fields_are_dropped_and_with_the_last_one_the_key() {
    let key = |line| import(line).unwrap().remove(0).without_expired(2_000_000_000_000).map(|key| key.value.len());
    let expired = r#"{"field":"a","value":"1","expires_ms":2000000000000}"#;
    let lines = [format!(r#"{expired},{{"field":"b","value":"2"}}"#), expired.into()];
    let lines = lines.map(|fields| format!(r#"{{"key":"k","type":"hash","value":[{fields}]}}"#));
    assert_eq!([key(&lines[0]), key(&lines[1])], [Some(1), None]);
}

#[test]
fn a_key_outside_database_zero_names_its_database_in_both_formats() {
    let key = Key { name: "a".into(), value: Value::String(Blob("b".into())), expires_ms: None };
    let part = KeyPart { database: Database::new(3).expect("a database"), ..KeyPart::whole(key) };
    let (line, item) = (r#"{"db":3,"key":"a","value":"b"}"#, b"\x87\x41a\x41b\xf6\x66string\x01\x01\x03");
    assert_eq!((&lines::line(&part)[..], &items::item(&part)[..]), (line, &item[..]));
    let read_line = |line: &str| lines::Lines::new(line.as_bytes(), usize::MAX).next().expect("a line").1;
    assert_eq!(read_line(line), Ok(Entry::Key(part.clone())));
    assert_eq!(items::Items::new(&item[..], usize::MAX).next(), Some(Ok(Entry::Key(part))));
    assert_eq!(read_line(&line.replace('3', "16")), Err("db must be 0 to 15, not 16".into()));
}

#[test]
fn a_function_library_returns_from_both_formats() {
    let (source, line, item) = ("a\n".into(), r#"{"library":"a\n"}"#, b"\x81\x42a\n");
    assert_eq!((&lines::library_line(&source)[..], &items::library_item(&source)[..]), (line, &item[..]));
    let library = Ok(Entry::Library(source));
    assert_eq!(lines::Lines::new(line.as_bytes(), usize::MAX).next(), Some((1, library.clone())));
    assert_eq!(items::Items::new(&item[..], usize::MAX).next(), Some(library));
    assert!(import(r#"{"library":"a","key":"b"}"#).is_err_and(|why| why.contains("unknown field `library`")));
}
