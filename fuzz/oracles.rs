//! The properties that must hold for any external input. Each function takes arbitrary bytes and panics if its property fails.
//!
//! `make fuzz` searches for failing inputs. `cargo test --test offline regress::` runs some random inputs, and every failing input ever
//! found (tests/regress has a folder per function).

// Each fuzz target is a separate binary that uses only one of these functions.
#![allow(dead_code)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use goldenscript::{Argument, Command, Context, Runner};
use keyval_engine::commands::execute;
use keyval_engine::keyspace::Keyspace;
use keyval_engine::rdb;
use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::{Change, Value};
use keyval_messages::client::Reply;
use keyval_messages::election::{Entry, HardState, JournalWrite, Membership, Payload, Recovered, Snapshot};
use keyval_messages::peer::{Credentials, Greeting, HandshakeReply, Lane};
use keyval_rdb_file::{self as rdb_file, Format};
use keyval_resp::{Limits, Parser, Protocol, ProtocolError, decode, encode};
use keyval_sim::script::{InteractiveScenario, help};
use keyval_sim::swarm::{Options, run_seed};
use keyval_storage::archive::{Archive, ArchiveError, Embedded};
use keyval_storage::journal::{FILE, Journal, JournalError};
use keyval_types::{Epoch, Generation, Instant, NodeId, Now, RangeId, Sequence, Stamp, Term};
use keyval_wire::envelope;
use keyval_wire::frame::{self, Frames, HANDSHAKE_LIMIT};

/// Parsing gives the same commands and error however the input is split, and never yields more bytes than were sent.
pub fn resp_commands(data: &[u8]) {
    let Some((step, input)) = data.split_first() else { return };
    for limits in [Limits::CLIENT, Limits::UNAUTHENTICATED] {
        let whole = read_commands(limits, input, input.len().max(1));
        let pieces = read_commands(limits, input, usize::from(*step) % 7 + 1);
        assert_eq!(whole, pieces, "in pieces of {}", step % 7 + 1);
        let words: usize = whole.0.iter().flatten().map(Bytes::len).sum();
        assert!(words <= input.len());
        assert!(whole.0.iter().all(|words| !words.is_empty() && words.len() <= limits.words));
    }
}

fn read_commands(limits: Limits, input: &[u8], step: usize) -> (Vec<Vec<Bytes>>, Option<ProtocolError>) {
    let (mut parser, mut buffer, mut commands) = (Parser::new(limits), BytesMut::new(), Vec::new());
    for piece in input.chunks(step) {
        buffer.extend_from_slice(piece);
        loop {
            match parser.next(&mut buffer) {
                Ok(Some(words)) => commands.push(words.into_vec()),
                Ok(None) => break,
                Err(error) => return (commands, Some(error)),
            }
        }
    }
    (commands, None)
}

/// A decoded reply survives a round trip through the encoder, and a truncated reply is never taken for a complete one.
pub fn resp_replies(data: &[u8]) {
    let mut input = BytesMut::from(data);
    let Ok(Some(reply)) = decode(&mut input) else { return };
    let used = data.len() - input.len();
    assert!(used > 0 && used <= data.len());
    assert!(!matches!(decode(&mut BytesMut::from(&data[..used - 1])), Ok(Some(_))), "a truncated reply was decoded");
    let written = written(&reply);
    let again = decode(&mut written.clone()).expect("an encoded reply is valid").expect("an encoded reply is complete");
    assert_eq!(self::written(&again), written);
}

fn written(reply: &Reply) -> BytesMut {
    let mut output = BytesMut::new();
    encode(reply, Protocol::Resp3, &mut output);
    output
}

/// Peer input is rejected or decoded without a panic, and a decoded message survives a round trip through the encoder.
pub fn peer_frames(data: &[u8]) {
    let Some((kind, input)) = data.split_first() else { return };
    let lane = [Lane::Control, Lane::Data, Lane::Bulk][usize::from(*kind) % 3];
    // Try the input both as a single message and as a stream of frames.
    check_round_trip(input, lane);
    let mut buffer = BytesMut::from(input);
    while let Ok(Some(frame)) = Frames::of(lane).next(&mut buffer) {
        check_round_trip(&frame, lane);
    }
    let mut buffer = BytesMut::from(input);
    while let Ok(Some(frame)) = Frames::new(HANDSHAKE_LIMIT).next(&mut buffer) {
        let _ = frame::value::<Greeting>(&frame);
        let _ = frame::value::<HandshakeReply>(&frame);
        let _ = frame::value::<Credentials>(&frame);
        let _ = frame::join_message(&frame);
    }
}

fn check_round_trip(bytes: &[u8], lane: Lane) {
    let Ok(message) = envelope::read(&Bytes::copy_from_slice(bytes), lane) else { return };
    let mut buffer = BytesMut::new();
    envelope::push(&message, &mut buffer).expect("a decoded message fits into a frame");
    let frame = Frames::of(lane).next(&mut buffer).expect("well formed").expect("whole");
    let again = envelope::read(&frame, lane).expect("an encoded message decodes");
    assert_eq!(again, message);
}

/// A `DUMP` payload with a valid checksum is refused, or holds a value that can be encoded again, restored and dumped.
pub fn dump_payloads(data: &[u8]) {
    const MAX_BYTES: usize = 16 << 20;
    let Some((selector, body)) = data.split_first() else { return };
    // The version matters only in that it distinguishes Redis from Valkey.
    let payload = rdb::add_footer(body.to_vec(), if selector % 2 == 0 { 16 } else { 81 });
    let Ok(value) = rdb::decode_payload(&payload, MAX_BYTES) else { return };
    assert_eq!(rdb::decode_payload(&rdb::encode_payload(&value), usize::MAX), Ok(value));

    let mut keyspace = Keyspace::new();
    let restored = execute(&mut keyspace, Now::default(), &["RESTORE".into(), "k".into(), "0".into(), payload.into()]);
    assert_eq!(restored.reply, Reply::ok());
    restored.changes.iter().for_each(|change| keyspace.apply(change));
    match execute(&mut keyspace, Now::default(), &["DUMP".into(), "k".into()]).reply {
        Reply::Bulk(dumped) => assert_eq!(rdb::decode_payload(&dumped, usize::MAX).err(), None),
        // Every field of a hash had expired.
        reply => assert_eq!(reply, Reply::Null),
    }
}

/// No query, expression, document or definition makes the search library panic. The first byte chooses among them.
pub fn search(data: &[u8]) {
    use keyval_search::fuzz::{definition, document, expression, query};
    let Some((choice, input)) = data.split_first() else { return };
    [query, expression, document, definition][usize::from(*choice) % 4](input);
}

/// Any path and any value leave a document the same in each stored form, and one that `RESTORE` accepts. The first line is the
/// path after `$`, and the rest is the value, which is also read as the CBOR of a dump.
pub fn json_commands(data: &[u8]) {
    const DOCUMENT: &str = r#"{"a":[1,2.5,"long enough to leave its array",[true,null]],"b":{"a":{"c":-1},"d":""}}"#;
    let (path, value) = data.split_at(data.iter().position(|byte| *byte == b'\n').unwrap_or(data.len()));
    let (path, value) = (Bytes::from([&b"$"[..], path].concat()), Bytes::copy_from_slice(value.trim_ascii_start()));
    let mut encoder = rdb::Encoder::default();
    encoder.module(rdb::ModuleId::new(b"ReJSON-RL", 4), |encoder| encoder.module_string(&value));
    dump_payloads(&[&[0][..], &encoder.output[..]].concat());

    let dumps = [0, 960].map(|packed_bytes| {
        let (mut keyspace, options) =
            (Keyspace::new(), keyval_engine::commands::Options { packed_bytes, ..Default::default() });
        let mut run = |name: &'static str, rest: &[Bytes]| {
            let arguments = [&[Bytes::from(name), Bytes::from("k")][..], rest].concat();
            let executed = keyval_engine::commands::execute_with(options, &mut keyspace, Now::default(), &arguments);
            executed.changes.iter().for_each(|change| keyspace.apply(change));
            executed.reply
        };
        run("JSON.SET", &["$".into(), DOCUMENT.into()]);
        let mut replies = vec![run("JSON.GET", std::slice::from_ref(&path))];
        for name in ["JSON.ARRAPPEND", "JSON.STRAPPEND", "JSON.NUMINCRBY", "JSON.MERGE", "JSON.SET"] {
            replies.push(run(name, &[path.clone(), value.clone()]));
        }
        let Reply::Bulk(dump) = run("DUMP", &[]) else { panic!("the document is gone") };
        assert_eq!(rdb::decode_payload(&dump, usize::MAX).map(|value| rdb::encode_payload(&value)), Ok(dump.to_vec()));
        replies.push(run("JSON.DEL", std::slice::from_ref(&path)));
        // The budget of a path depends on the stored size.
        (!format!("{replies:?}").contains("too many times")).then_some((dump, replies))
    });
    if let [Some(in_records), Some(inline)] = dumps {
        assert_eq!(in_records, inline);
    }
}

/// A damaged header of a Bloom filter is refused, or gives a filter that keeps its items and returns from its dump.
///
/// The first byte chooses a valid header. Each pair after it overwrites one byte, and a pair with the position 255 cuts it short.
pub fn bloom_chunks(data: &[u8]) {
    const MAX_DUMPED_BLOCKS: usize = 1 << 12;
    let Some((selector, edits)) = data.split_first() else { return };
    let mut keyspace = Keyspace::new();
    let run = |keyspace: &mut Keyspace, line: &'static str, last: Option<Vec<u8>>| {
        let arguments: Vec<Bytes> = line.split(' ').map(Bytes::from).chain(last.map(Bytes::from)).collect();
        let executed = execute(keyspace, Now::default(), &arguments);
        executed.changes.iter().for_each(|change| keyspace.apply(change));
        executed.reply
    };
    let creations = ["BF.INSERT valid CAPACITY 1 ITEMS a b", "BF.INSERT valid CAPACITY 1 TIGHTENING 0.5 ITEMS a b"];
    run(&mut keyspace, creations[usize::from(selector % 2)], None);
    let Reply::Array(first) = run(&mut keyspace, "BF.SCANDUMP valid 0", None) else { panic!("no header") };
    let Reply::Bulk(header) = &first[1] else { panic!("{first:?}") };
    let (mut header, length) = (header.to_vec(), header.len());
    for &[at, byte] in edits.as_chunks::<2>().0 {
        if at == u8::MAX {
            header.truncate(byte.into());
        } else if let Some(old) = header.get_mut(usize::from(at) % length) {
            *old = byte;
        }
    }
    if run(&mut keyspace, "BF.LOADCHUNK k 1", Some(header)) != Reply::ok() {
        return;
    }
    for item in [&b"a"[..], b"b", b"c", data] {
        if let Reply::Boolean(_) = run(&mut keyspace, "BF.ADD k", Some(item.to_vec())) {
            assert_eq!(run(&mut keyspace, "BF.EXISTS k", Some(item.to_vec())), Reply::Boolean(true));
        }
    }
    let value = keyval_engine::values::StoredValue::of(&keyspace, keyspace.peek(b"k").expect("the key")).to_value();
    assert_eq!(value.check_whole(), Ok(()));
    if value.restore_cost() <= MAX_DUMPED_BLOCKS {
        assert_eq!(rdb::decode_payload(&rdb::encode_payload(&value), usize::MAX), Ok(value));
    }
}

/// An RDB file is refused at an offset within it, or ends. Each key before that can be written and read again.
pub fn rdb_files(data: &[u8]) {
    let Some((selector, body)) = data.split_first() else { return };
    let file = [[b"REDIS0004", b"REDIS0016", b"VALKEY081"][usize::from(selector % 3)], body].concat();
    let mut reader = rdb_file::Reader::new(&file[..]).expect("the header is valid");
    loop {
        match reader.next_record() {
            Ok(Some(rdb_file::Record::Key(key, value))) if !reader.has_more_parts() => rewrite_rdb_key(key, value),
            Ok(Some(_)) => {}
            Ok(None) => return,
            Err(error) => return assert!(error.offset <= file.len() as u64),
        }
    }
}

fn rewrite_rdb_key(key: rdb_file::Key, value: rdb::Value) {
    let mut file = Vec::new();
    // Fitting drops the parts of a stream that only Redis has.
    let mut fitted = value.clone();
    let format = if fitted.fit(Format::Valkey).is_ok() && fitted == value { Format::Valkey } else { Format::Redis };
    let mut writer = rdb_file::Writer::new(&mut file, format).expect("written to memory");
    writer.key(&key, value.clone()).expect("one of the two formats holds every value");
    writer.finish().expect("written to memory");
    let mut reader = rdb_file::Reader::new(&file[..]).expect("the header is valid");
    let record = reader.next_record().expect("the key is valid");
    assert!(reader.has_more_parts() || record == Some(rdb_file::Record::Key(key, value)));
    assert_eq!(reader.next_record().expect("the file is valid"), None);
}

/// String commands behave the same on a keyspace as on a plain map.
pub fn commands_model(data: &[u8]) {
    let (mut keyspace, mut model): (Keyspace, BTreeMap<u8, Vec<u8>>) = (Keyspace::new(), BTreeMap::new());
    let now = Now { instant: Instant(1), wall_ms: 1_700_000_000_000 };
    for step in data.chunks_exact(3) {
        let (key, value) = (step[1] % 8, step[2]);
        let name = format!("k{key}");
        let text = value.to_string();
        let (words, expected): (Vec<&str>, Reply) = match step[0] % 9 {
            0 => (vec!["SET", &name, &text], set(&mut model, key, &text)),
            1 => (vec!["GET", &name], model.get(&key).map_or(Reply::Null, |value| Reply::bulk(value.clone()))),
            2 => (vec!["DEL", &name], Reply::Integer(i64::from(model.remove(&key).is_some()))),
            3 => (vec!["EXISTS", &name, &name], Reply::Integer(2 * i64::from(model.contains_key(&key)))),
            4 => (vec!["APPEND", &name, &text], append(&mut model, key, &text)),
            5 => (vec!["INCRBY", &name, &text], add(&mut model, key, i64::from(value))),
            6 => (
                vec!["SETNX", &name, &text],
                match model.contains_key(&key) {
                    true => Reply::Integer(0),
                    false => {
                        set(&mut model, key, &text);
                        Reply::Integer(1)
                    }
                },
            ),
            7 => (vec!["STRLEN", &name], Reply::Integer(model.get(&key).map_or(0, Vec::len) as i64)),
            _ => (vec!["GETDEL", &name], model.remove(&key).map_or(Reply::Null, Reply::bulk)),
        };
        let arguments: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let executed = execute(&mut keyspace, now, &arguments);
        executed.changes.iter().for_each(|change| keyspace.apply(change));
        assert_eq!(executed.reply, expected, "{words:?}");
        assert_eq!(keyspace.len(), model.len(), "{words:?}");
    }
    // Equal contents have equal digests and sizes whatever their history, and deleted keys free their memory.
    let mut other = Keyspace::new();
    for (key, value) in &model {
        let words = [&b"SET"[..], format!("k{key}").as_bytes(), value].map(Bytes::copy_from_slice);
        execute(&mut other, now, &words).changes.iter().for_each(|change| other.apply(change));
    }
    assert_eq!((keyspace.digest(), keyspace.data_bytes()), (other.digest(), other.data_bytes()));
    // Pages grow and shrink in steps, and an emptied list keeps a slot or two, so the allocated size depends a little on history.
    let (left, fresh) = (keyspace.bytes(), other.bytes());
    assert!(left <= fresh * 2 + 256, "{left} bytes are allocated, {fresh} would do");
}

fn set(model: &mut BTreeMap<u8, Vec<u8>>, key: u8, text: &str) -> Reply {
    model.insert(key, text.as_bytes().to_vec());
    Reply::ok()
}

fn append(model: &mut BTreeMap<u8, Vec<u8>>, key: u8, text: &str) -> Reply {
    let value = model.entry(key).or_default();
    value.extend_from_slice(text.as_bytes());
    Reply::Integer(value.len() as i64)
}

fn add(model: &mut BTreeMap<u8, Vec<u8>>, key: u8, by: i64) -> Reply {
    let text = model.get(&key).map_or("0", |value| std::str::from_utf8(value).expect("digits"));
    // As in Redis, a plus sign or a leading zero is not allowed.
    let number = text.parse::<i64>().ok().filter(|number| number.to_string() == text);
    match number.map(|number| number.checked_add(by)) {
        None => keyval_dispatch::errors::not_an_integer(),
        Some(None) => Reply::error("ERR increment or decrement would overflow"),
        Some(Some(sum)) => {
            model.insert(key, sum.to_string().into_bytes());
            Reply::Integer(sum)
        }
    }
}

/// A corrupted or truncated journal either fails with a specific error or recovers exactly what was written.
pub fn journal(data: &[u8]) {
    let (file, expected) = written_journal();
    let directory = tempfile::tempdir().expect("a folder");
    let bytes = corrupted(file, data);
    std::fs::write(directory.path().join(FILE), &bytes).expect("the write succeeds");
    match without_panic_hook(|| Journal::open(directory.path()).and_then(|journal| journal.recover())) {
        Ok(recovered) => assert!(recovered == *expected || bytes.is_empty(), "another log: {recovered:?}"),
        Err(JournalError::Damaged { .. } | JournalError::Newer { .. }) => {}
        Err(other) => panic!("{other:?}"),
    }
}

/// A copy of the file with up to four corruptions, each a changed byte or a truncation.
fn corrupted(file: &[u8], data: &[u8]) -> Vec<u8> {
    let mut bytes = file.to_vec();
    for harm in data.chunks_exact(5).take(4) {
        let place = u32::from_le_bytes([harm[0], harm[1], harm[2], harm[3]]) as usize % bytes.len().max(1);
        match harm[4] {
            0 => bytes.truncate(place),
            by => bytes[place] ^= by,
        }
        if bytes.is_empty() {
            break;
        }
    }
    bytes
}

/// After any corruption of the archive's write-ahead log, each range is either rejected or in its state after one of the appends.
/// The database file is left intact, because its library aborts the process on corruption.
pub fn archive(data: &[u8]) {
    let WrittenArchive { store, wal, states } = written_archive();
    let log_length = wal.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let mut log = corrupted(&wal[..log_length], data);
    if log.len() == log_length {
        log.extend_from_slice(&wal[log_length..]);
    }
    let directory = tempfile::tempdir().expect("a folder");
    std::fs::write(directory.path().join(Embedded::FILE), store).expect("the write succeeds");
    std::fs::write(directory.path().join(Embedded::WAL), log).expect("the write succeeds");
    let read = |archive: &Embedded| [RangeId(0), RangeId(1)].map(|range| (range, content(archive, range)));
    match without_panic_hook(|| Embedded::open(directory.path()).map(|archive| read(&archive))) {
        Ok(copies) => copies.into_iter().for_each(|(range, copy)| match copy {
            Ok(content) => assert!(states.contains(&(range, content)), "range {range} was never like this"),
            Err(ArchiveError::Damaged { .. } | ArchiveError::Missing(_)) => {}
            Err(other) => panic!("{other}"),
        }),
        Err(ArchiveError::Ruined { .. } | ArchiveError::OtherFormat { .. }) => {}
        Err(other) => panic!("{other}"),
    }
}

type Content = BTreeMap<Bytes, Value>;

/// The files of an archive, and the contents of each range after each append.
struct WrittenArchive {
    store: Vec<u8>,
    wal: Vec<u8>,
    states: Vec<(RangeId, Content)>,
}

fn content(archive: &Embedded, range: RangeId) -> Result<Content, ArchiveError> {
    let mut content = Content::new();
    archive.read(range, &mut |changes| apply(&mut content, changes))?;
    Ok(content)
}

fn apply(content: &mut Content, changes: Vec<Change>) {
    for change in changes {
        match change {
            Change::Put(key, value) => drop(content.insert(key, value)),
            Change::Delete(key) => drop(content.remove(&key)),
            other => panic!("unexpected change: {other:?}"),
        }
    }
}

/// An archive whose first appends are compacted, while the rest are still in the write-ahead log.
fn written_archive() -> &'static WrittenArchive {
    static WRITTEN: OnceLock<WrittenArchive> = OnceLock::new();
    WRITTEN.get_or_init(|| {
        let directory = tempfile::tempdir().expect("a folder");
        let archive = Embedded::open(directory.path()).expect("a new archive");
        let mut states = vec![(RangeId(0), Content::new()), (RangeId(1), Content::new())];
        for step in 1..=6_u64 {
            let records = [RangeId(0), RangeId(1)].map(|range| {
                let applied = Stamp { epoch: Epoch(1), sequence: Sequence(step) };
                let copy = ArchivedCopy { epoch: Epoch(1), generation: Generation(1), applied, whole: true };
                let value = |key: u64| Value {
                    data: vec![step as u8; 50].into(),
                    expires_ms: key.is_multiple_of(3).then_some(step),
                };
                let put = |key| Change::Put(format!("{range}.{key}").into(), value(key));
                let gone = Change::Delete(format!("{range}.{}", step - 1).into());
                let changes: Vec<Change> = (step..step + 9).map(put).chain([gone]).collect();
                let mut content = states[states.len() - 2].1.clone();
                apply(&mut content, changes.clone());
                states.push((range, content));
                Record { range, copy: Some(copy), changes: changes.into() }
            });
            archive.append(&records).expect("the write succeeds");
            while step < 3 && archive.compact(false).expect("compaction succeeds") {}
        }
        drop(archive);
        let file = |name| std::fs::read(directory.path().join(name)).expect("the file exists");
        WrittenArchive { store: file(Embedded::FILE), wal: file(Embedded::WAL), states }
    })
}

/// Runs `work` without the fuzzer's panic hook, which would abort on panics of the storage library that our code catches.
fn without_panic_hook<T>(work: impl FnOnce() -> T) -> T {
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let done = work();
    std::panic::set_hook(hook);
    done
}

fn written_journal() -> &'static (Vec<u8>, Recovered) {
    static WRITTEN: OnceLock<(Vec<u8>, Recovered)> = OnceLock::new();
    WRITTEN.get_or_init(|| {
        let directory = tempfile::tempdir().expect("a folder");
        let mut journal = Journal::open(directory.path()).expect("a new journal");
        let seats = Membership { voters: vec![NodeId(1)], ..Membership::default() };
        let entry = |index| Entry { index, term: Term(1), payload: Payload::Command(vec![index as u8; 40]) };
        let save = JournalWrite {
            number: 0,
            hard: Some(HardState { term: Term(1), vote: Some(NodeId(3)), commit: 2 }),
            snapshot: Some(Snapshot { index: 1, term: Term(1), seats, data: vec![7; 100] }),
            entries: (2..=20).map(entry).collect(),
        };
        journal.write(&[save]).expect("the write succeeds");
        let recovered = journal.recover().expect("the journal is readable");
        drop(journal);
        (std::fs::read(directory.path().join(FILE)).expect("the file exists"), recovered)
    })
}

/// No seed breaks a rule in a short simulation of a small mesh.
pub fn worlds(data: &[u8]) {
    let mut seed = [0; 8];
    seed.iter_mut().zip(data).for_each(|(seed, byte)| *seed = *byte);
    let nodes = data.get(8).map(|byte| usize::from(*byte) % 5 + 1);
    let copies = data.get(9).map(|byte| byte % 3 + 1);
    let options = Options { harm: Duration::from_secs(5), nodes, copies, ..Options::default() };
    let outcome = run_seed(u64::from_le_bytes(seed), &options);
    assert_eq!(outcome.violation, None, "seed {}, {nodes:?} nodes, {copies:?} copies", outcome.seed);
}

/// Any text is rejected or parsed as a scenario, and a parsed scenario survives a round trip through printing.
pub fn story_text(data: &[u8]) {
    // A scenario without commands parses, but its printed form would not.
    let Some(lines) = parse_scenario(&String::from_utf8_lossy(data)).filter(|lines| !lines.is_empty()) else { return };
    let printed: String = lines.iter().map(|line| line.printed.as_str()).collect();
    assert_eq!(parse_scenario(&format!("{printed}---\n")).as_ref(), Some(&lines), "{printed}");
}

fn parse_scenario(text: &str) -> Option<Vec<Line>> {
    let mut recorder = Recorder(Vec::new());
    goldenscript::generate(&mut recorder, text).ok().map(|_| recorder.0)
}

/// Records a scenario's commands without running them.
struct Recorder(Vec<Line>);

/// A parsed scenario line, and its printed form.
#[derive(Debug, PartialEq)]
struct Line {
    words: (String, Vec<Argument>),
    prefix: Option<String>,
    tags: BTreeSet<String>,
    marks: (bool, bool),
    printed: String,
}

impl Runner for Recorder {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn std::error::Error>> {
        let Context { prefix, tags, silent, fail, .. } = context.clone();
        let quoted = |text: &String| Argument::Positional(text.clone()).to_string();
        let node = prefix.iter().map(|prefix| quoted(prefix) + ": ").collect::<String>();
        let tagged = tags.iter().map(quoted).collect::<Vec<_>>().join(",");
        let tagged = if tags.is_empty() { tagged } else { format!("[{tagged}] ") };
        let mark = if fail { "!" } else { "" };
        let (open, close) = if silent { ("(", ")") } else { ("", "") };
        let printed = format!("{open}{node}{tagged}{mark}{command}{close}\n");
        let words = (command.name.clone(), command.args.clone());
        self.0.push(Line { words, prefix, tags, marks: (silent, fail), printed });
        // A command marked as failing must return an error.
        if fail { Err("expected failure".into()) } else { Ok(String::new()) }
    }
}

/// Any scenario command runs or is refused with a message. None panics or takes long.
pub fn stories(data: &[u8]) {
    static WORDS: OnceLock<[Vec<&str>; 2]> = OnceLock::new();
    let [first, others] = WORDS.get_or_init(scenario_vocabulary);
    let mut scenario = InteractiveScenario::default();
    // Most commands need a mesh, so start one in seven of eight cases.
    if data.first().is_some_and(|byte| byte % 8 > 0) {
        scenario.run_line("mesh nodes=3 copies=2").output.expect("a mesh");
    }
    for line in data.chunks(7).take(6) {
        let mut command_line = first[usize::from(line[0]) % first.len()].to_owned();
        for place in line[1..].chunks_exact(2) {
            let word = others[usize::from(u16::from_le_bytes([place[0], place[1]])) % others.len()];
            // Large numbers are valid but slow, so keep them small.
            let number = word.split_once('=').filter(|(_, value)| value.parse::<u64>().is_ok());
            let word = number.map_or(word.into(), |(key, _)| format!("{key}={}", place[1] % 4));
            command_line = format!("{command_line} {word}");
        }
        let _ = scenario.run_line(&command_line);
    }
}

/// The command names, and all words, in the scenario language's `help`.
fn scenario_vocabulary() -> [Vec<&'static str>; 2] {
    let lines = |tables: &[&'static [(&'static str, &'static str)]]| tables.concat().into_iter().map(|(line, _)| line);
    let first = lines(&[help::COMMANDS, help::SHOWS]).flat_map(|line| line.split(", "));
    // `tamper` corrupts a replica, which may rightly fail an assertion.
    let first = first.filter_map(|part| part.split(' ').next()).filter(|word| *word != "tamper");
    let all = lines(&[help::COMMANDS, help::SHOWS, help::CONDITIONS]);
    let all = all.flat_map(|line| line.split([' ', ',', ';', '[', ']', '`']));
    [first.collect(), all.collect()]
}
