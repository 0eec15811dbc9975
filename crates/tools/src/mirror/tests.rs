//! Mirrors one keyspace into another, without a node.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use keyval_client::{Client, ClientError};
use keyval_engine::commands::execute;
use keyval_engine::keyspace::updates::{Changed, Cursor, Position, Reader, Response, Update};
use keyval_engine::keyspace::{Amount, Keyspace, Kind};
use keyval_engine::values::stream::StreamSnapshot;
use keyval_engine::values::{StoredValue, Value};
use keyval_messages::chain::{Change, ChangeRef};
use keyval_messages::client::Reply;
use keyval_resp as resp;
use keyval_types::{Epoch, Now, RangeId, Sequence, Stamp};

use super::checkpoint::SavedRange;
use super::edit::{Command, Commands};
use super::kept;
use super::range::Range;
use super::server::strings;
use super::sweep::Schedule;
use super::types::{Header, Translator, Whole};
use crate::transfer::Side;
use crate::transfer::verify::reading::{Reading, advance_all};
use crate::transfer::verify::{Comparison, Listing, Sides};

/// More than one page.
const LARGE: usize = 9_000;

fn run(keyspace: &mut Keyspace, arguments: &[Bytes]) -> (Reply, Vec<Change>) {
    let executed = execute(keyspace, Now::default(), arguments);
    executed.changes.iter().for_each(|change| keyspace.apply(change));
    (executed.reply, executed.changes)
}

fn run_expecting(keyspace: &mut Keyspace, command: &Command) {
    let arguments = resp::decode(&mut BytesMut::from(&command.bytes[..])).unwrap().unwrap();
    let arguments: Vec<Bytes> = strings(arguments).collect();
    let (reply, _) = run(keyspace, &arguments);
    assert!(command.expect.is_met_by(&reply), "{reply:?} for {:?}", &arguments[..arguments.len().min(8)]);
}

/// Replies to commands until the socket is closed.
fn serve(keyspace: &mut Keyspace, mut socket: UnixStream) {
    let mut input = BytesMut::new();
    let mut piece = [0; 16 << 10];
    while let length @ 1.. = socket.read(&mut piece).unwrap() {
        input.extend_from_slice(&piece[..length]);
        while let Some(arguments) = resp::decode(&mut input).unwrap() {
            let (reply, _) = run(keyspace, &strings(arguments).collect::<Vec<_>>());
            let mut output = BytesMut::new();
            resp::encode(&reply, resp::Protocol::Resp2, &mut output);
            socket.write_all(&output).unwrap();
        }
    }
}

fn read(keyspace: &mut Keyspace, readings: &mut [Reading]) -> Result<(), ClientError> {
    let (near, far) = UnixStream::pair().unwrap();
    thread::scope(|scope| {
        scope.spawn(move || serve(keyspace, far));
        let mut client = Client::over(near, "a keyspace", Duration::from_secs(120));
        while !readings.iter().all(Reading::is_done) {
            advance_all(&mut client, readings)?;
        }
        Ok(())
    })
}

struct Pair {
    source: Keyspace,
    writes: Vec<Vec<Change>>,
    range: Range,
    target: Keyspace,
}

impl Pair {
    fn new() -> Self {
        let range = Range::new(RangeId(0), 0, SavedRange::default(), 0);
        Self { source: Keyspace::new(), writes: Vec::new(), range, target: Keyspace::new() }
    }

    /// Runs commands that `;` separates.
    fn write(&mut self, commands: &str) {
        for command in commands.split(';') {
            let arguments: Vec<Bytes> = command.split_whitespace().map(|word| word.to_owned().into()).collect();
            let (reply, changes) = run(&mut self.source, &arguments);
            assert!(!matches!(reply, Reply::Error(_)), "{command:.60}: {reply:?}");
            self.writes.push(changes);
            self.source.note_write(Sequence(self.writes.len() as u64));
        }
    }

    fn sweep(&mut self, keys: usize) {
        let changes = self.source.sweep(Amount { keys, bytes: usize::MAX });
        changes.iter().for_each(|change| self.source.apply(change));
        self.writes.push(changes);
        self.source.note_write(Sequence(self.writes.len() as u64));
    }

    fn fill(&mut self, command: &str, element: &str, count: usize) {
        let elements: String = (0..count).map(|number| element.replace('#', &number.to_string()) + " ").collect();
        self.write(&format!("{command} {elements}"));
    }

    fn respond(&self) -> Response {
        let (request, applied) = (self.range.request(true), Sequence(self.writes.len() as u64));
        let known = request.position.as_ref();
        let since = known.map_or(applied, |position| position.applied.sequence);
        let mut changed = Changed::new(&self.source, since);
        for write in &self.writes[since.0 as usize..] {
            changed.add_write(write.iter().map(ChangeRef::from));
        }
        let cursor = known.map_or(Cursor::Start, |position| position.cursor.clone());
        let (updates, cursor) = Reader::new(&changed, &request, 0, &|_: &[u8]| true).read(&cursor);
        let position = Position { begun: Epoch(1), applied: Stamp { epoch: Epoch(1), sequence: applied }, cursor };
        let client_writes = changed.client_writes();
        Response { starts_over: known.is_none(), updates, position, client_writes, has_intents: false }
    }

    /// Returns the size of the commands that the target gets.
    fn round(&mut self) -> usize {
        let (response, mut edits) = (self.respond(), Vec::new());
        self.range.apply(response, 0, &mut edits);
        let commands = edits.iter().flat_map(|edit| &edit.commands);
        commands.clone().for_each(|command| run_expecting(&mut self.target, command));
        commands.map(|command| command.bytes.len()).sum()
    }

    /// Runs rounds until the target is complete, and compares it. Returns the size of the commands.
    #[track_caller]
    fn sync(&mut self) -> usize {
        let mut bytes = self.round();
        while self.range.needs_page() {
            bytes += self.round();
        }
        self.assert_same();
        bytes
    }

    #[track_caller]
    fn assert_same(&mut self) {
        let keys: Vec<Bytes> = self.source.keys().chain(self.target.keys()).map(|entry| entry.to_key()).collect();
        let sides = Sides { target_name: "the target", has_exact_expiry: true, clock: || 0, clock_lead_ms: 0 };
        let mut comparison = Comparison::new(Listing::Text, sides);
        let compared = comparison.compare(0, &keys, |side, readings| match side {
            Side::Source => read(&mut self.source, readings),
            Side::Target => read(&mut self.target, readings),
        });
        compared.unwrap();
        assert_eq!(comparison.finish(), 0);
    }
}

/// For each type: the command that fills it, one element, and groups of writes that are mirrored together.
const TYPES: [(&str, &str, &[&str]); 5] = [
    (
        "RPUSH k",
        "e#",
        &[
            "RPUSH k a b;LPUSH k c d;LPOP k 5;RPOP k 1",
            "LSET k 0 x;LSET k 50 y;LSET k 51 z;LSET k -1 w",
            "LINSERT k BEFORE e70 i;LINSERT k AFTER e70 j;LINSERT k AFTER j l;LREM k 1 e90;LREM k 1 e20",
            "LREM k 1 e30;LINSERT k BEFORE e31 m;LINSERT k BEFORE e31 n;RPOPLPUSH k k;PEXPIREAT k 99999",
            "LTRIM k 3 -4;PERSIST k",
        ],
    ),
    ("SADD k", "m#", &["SADD k new;SREM k m7", "SADD k passing;SREM k passing m8"]),
    ("ZADD k", "#.5 m#", &["ZADD k inf top;ZINCRBY k 0.1 m7;ZPOPMIN k 2"]),
    ("HSET k", "f# v", &["HSET k f7 w;HDEL k f8;HPEXPIREAT k 99999 FIELDS 2 f9 f10", "HPERSIST k FIELDS 1 f9"]),
    ("SETRANGE k 300000 x;BITFIELD k", "SET u8 1#00 7", &["SETBIT k 9 1;APPEND k y", "SETBIT k 3000000 0"]),
];

#[test]
fn a_small_write_to_a_large_collection_sends_only_its_elements() {
    for (command, element, writes) in TYPES {
        let mut pair = Pair::new();
        pair.fill(command, element, 1_000);
        pair.sync();
        for write in writes {
            pair.write(write);
            assert!(pair.sync() < 3_000, "{write}");
        }
        pair.write("RENAME k other;SET k string");
        pair.sync();
    }
}

#[test]
fn a_collection_that_changes_during_its_copy_appears_only_when_it_is_whole() {
    for (command, element, writes) in &TYPES[..4] {
        let mut pair = Pair::new();
        pair.fill(command, element, LARGE);
        pair.round();
        assert!(pair.range.needs_page() && pair.target.peek(b"k").is_none(), "{command}");
        pair.write(&writes.join(";"));
        pair.sync();
    }
}

#[test]
fn a_removed_run_reaches_the_target_once_however_far_the_sweep_is() {
    for (command, element, writes) in [
        ("RPUSH k", "e#", ["LTRIM k 1000 -1001", "RPUSH k a;LPUSH k b", "RPOP k 1000;RPUSH k c"]),
        ("ZADD k", "# m#", ["ZREMRANGEBYRANK k 10 2000", "ZADD k 500.5 m700", "ZPOPMIN k 1000"]),
    ] {
        // With one round, the copy is still in progress at the first write.
        for rounds in [1, 9] {
            let mut pair = Pair::new();
            pair.fill(command, element, LARGE);
            (0..rounds).for_each(|_| _ = pair.round());
            for write in writes {
                pair.write(write);
                pair.sweep(300);
                assert!(pair.sync() < 50_000 || rounds == 1, "{write}");
            }
        }
    }
}

#[test]
fn a_stream_keeps_its_groups_and_the_pending_entries_that_were_deleted() {
    let mut pair = Pair::new();
    (1..=LARGE).for_each(|number| pair.write(&format!("XADD k {number}-1 f v")));
    pair.write("XGROUP CREATE k g 0;XREADGROUP GROUP g alice COUNT 9 STREAMS k >;XTRIM k MINID 3;XDEL k 5-1");
    pair.write("XGROUP CREATE k late 8990;XREADGROUP GROUP late bob STREAMS k >;XDEL k 9000-1");
    pair.round();
    assert!(pair.range.needs_page());
    for write in [
        "XACK k g 1-1 4-1;XACK k late 8995-1;XTRIM k MINID 7;XADD k 9001-1 f v",
        "XADD k 9002-1 f v;XADD k 9003-1 f v;XREADGROUP GROUP late carol STREAMS k >;XDEL k 9002-1",
        "XCLAIM k g bob 0 8-1;XGROUP DELCONSUMER k g alice;XGROUP CREATE k new $",
        "XGROUP DESTROY k late;XGROUP CREATE k late 5;XGROUP DESTROY k new",
    ] {
        pair.write(write);
        pair.sync();
    }
    pair.write("XADD k MAXLEN 8000 9004-1 f v");
    assert!(pair.sync() < 1_000);
}

/// The value of the key `k`.
fn value(keyspace: &Keyspace) -> Value {
    StoredValue::of(keyspace, keyspace.peek(b"k").unwrap()).to_value()
}

#[test]
fn a_stream_keeps_its_released_entries_in_order_and_its_idempotent_producers() {
    let state = |keyspace: &Keyspace| {
        let stream = StreamSnapshot::of(keyspace.collection(keyspace.peek(b"k").unwrap()).unwrap());
        (stream.groups[0].released.clone(), stream.idempotency.settings(), stream.produced)
    };
    for entries in [5, LARGE] {
        let mut pair = Pair::new();
        (1..=entries).for_each(|number| pair.write(&format!("XADD k {number}-1 f v")));
        pair.write("XGROUP CREATE k g 0;XREADGROUP GROUP g alice COUNT 4 STREAMS k >");
        for write in [
            format!("XNACK k g FATAL IDS 3 {entries}-1 3-1 1-1 FORCE;XDEL k 3-1;XADD k IDMP p a * f v"),
            "XNACK k g SILENT IDS 2 4-1 2-1;XACK k g 1-1;XADD k IDMP p b * f v".into(),
            "XREADGROUP GROUP g bob CLAIM 0 COUNT 1 STREAMS k >;XACKDEL k g DELREF IDS 1 4-1".into(),
            "XCFGSET k IDMP-MAXSIZE 1;XADD k IDMP p c * f v".into(),
            "XADD k IDMP p d * f v".into(),
            "XCFGSET k IDMP-MAXSIZE 100".into(),
        ] {
            pair.write(&write);
            pair.sync();
            assert_eq!(state(&pair.target), state(&pair.source), "{entries}: {write}");
        }
    }
}

/// A document with this many members in an object, and as many items in an array.
fn set_document(pair: &mut Pair, count: usize) {
    let members: Vec<String> = (0..count).map(|number| format!(r#""m{number}":{{"n":{number}}}"#)).collect();
    let items: Vec<String> = (0..count).map(|number| number.to_string()).collect();
    pair.write(&format!(r#"JSON.SET k $ {{"o":{{{}}},"a":[{}],"s":"x"}}"#, members.join(","), items.join(",")));
}

#[test]
fn a_small_write_to_a_document_of_any_size_sends_little() {
    for (count, max_bytes) in [(3, 1_000), (500, 20_000), (LARGE, 1_000)] {
        let mut pair = Pair::new();
        set_document(&mut pair, count);
        pair.round();
        pair.write("JSON.NUMINCRBY k $.o.m0.n 0.5");
        pair.sync();
        for write in [
            "JSON.SET k $.o.m1.n null;JSON.DEL k $.o.m0;JSON.SET k $.o.m0 []",
            "JSON.ARRPOP k $.a 0;JSON.ARRAPPEND k $.a true;PEXPIREAT k 99999",
            r#"JSON.STRAPPEND k $.s "y";JSON.ARRINSERT k $.a 1 {}"#,
        ] {
            pair.write(write);
            assert!(pair.round() < max_bytes && !pair.range.needs_page(), "{count}: {write}");
            pair.assert_same();
            assert!(value(&pair.target) == value(&pair.source), "{count}: {write}");
        }
    }
}

#[test]
fn an_item_in_a_bloom_filter_of_any_size_sends_only_its_blocks() {
    for (capacity, items) in [(2, 1), (1_000, 990), (300_000, 10_000), (3_000_000, 1)] {
        let mut pair = Pair::new();
        pair.write(&format!("BF.RESERVE k 0.01 {capacity}"));
        pair.fill("BF.MADD k", "i#", items);
        pair.sync();
        // The smaller filters get another layer.
        for number in 0..if capacity <= 1_000 { 20 } else { 2 } {
            pair.write(&format!("BF.ADD k new{number}"));
            assert!(pair.round() < 100_000 && !pair.range.needs_page(), "{capacity}");
            assert!(value(&pair.target) == value(&pair.source), "{capacity}");
        }
    }
}

#[test]
fn a_document_that_was_not_kept_is_copied_again() {
    let mut pair = Pair::new();
    set_document(&mut pair, LARGE);
    pair.sync();
    kept::trim(vec![&mut pair.range.kept], 1_000);
    pair.write("JSON.DEL k $.s");
    assert!(pair.sync() > 100_000);
}

#[test]
fn a_command_that_the_target_lacks_is_recognized() {
    let mut commands = Commands::on("k".into());
    let command = commands.push("JSON.SET", &[b"$", b"1"]);
    assert!(command.is_missing_by("ERR unknown command 'JSON.SET', with args beginning with: 'k'"));
    assert!(command.is_missing_by("ERR 'json.set' needs feature level 9"));
    assert!(!command.is_missing_by("ERR unknown command 'XNACK'"));
}

#[test]
fn a_hot_key_is_sent_once_and_deletions_are_not_taken_for_clients() {
    let mut pair = Pair::new();
    pair.write("SET gone 1");
    pair.sync();
    (0..100).for_each(|_| pair.write("INCR hot"));
    pair.write("DEL gone");
    let response = pair.respond();
    assert_eq!((response.updates.len(), response.client_writes), (2, 100));
    pair.sync();
}

#[test]
fn the_fallback_copies_a_collection_of_any_type() {
    for (command, element, _) in &TYPES[..4] {
        let mut pair = Pair::new();
        pair.fill(command, element, 500);
        let response = pair.respond();
        let [(key, Update::Patch(patch))] = &response.updates[..] else { panic!("{command}") };
        let (header, mut commands) = (Header::new(&patch.header), Commands::on(key.clone()));
        assert_ne!(header.kind(), Kind::String);
        Whole::default().translate(patch, &header, &mut commands);
        commands.list.iter().for_each(|command| run_expecting(&mut pair.target, command));
        pair.assert_same();
    }
}

/// A range that may have deleted keys in the target.
fn unswept(id: u16, has_position: bool) -> Range {
    let position = has_position.then(|| Position { begun: Epoch(1), applied: Stamp::default(), cursor: Cursor::End });
    Range::new(RangeId(id), 0, SavedRange { position, needs_sweep: true }, 0)
}

#[test]
fn ranges_that_start_over_during_one_outage_share_one_scan() {
    let (mut schedule, mut ranges, now) = (Schedule::default(), Vec::new(), Instant::now());
    for id in 0..300 {
        ranges.push(unswept(id, true));
        assert!(schedule.next(&ranges, false, now).is_none());
    }
    assert_eq!(schedule.next(&ranges, true, now).map(|sweep| sweep.ranges.len()), Some(300));
    ranges.iter_mut().for_each(Range::finish_sweep);
    assert!(schedule.next(&ranges, true, now).is_none());
}

#[test]
fn a_range_that_stays_unavailable_only_delays_the_scan() {
    let (mut schedule, ranges, now) = (Schedule::default(), [unswept(0, true)], Instant::now());
    assert!(schedule.next(&ranges, false, now).is_none());
    assert!(schedule.next(&ranges, false, now + Duration::from_secs(60)).is_some());
}

#[test]
fn a_range_gets_a_position_before_its_deleted_keys_are_looked_for() {
    let ranges = [unswept(0, false)];
    assert!(ranges[0].is_due(None));
    assert!(Schedule::default().next(&ranges, true, Instant::now()).is_none());
}
