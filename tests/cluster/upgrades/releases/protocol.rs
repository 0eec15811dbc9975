//! Speaks `MESH FOLLOW` as the released tools do, and checks what arrives.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_client::{Client, command};
use keyval_engine::keyspace::updates::{self, Cursor, Request, Response, Update};
use keyval_engine::keyspace::{Keyspace, is_deferred_write};
use keyval_engine::rdb;
use keyval_engine::values::{StoredValue, Value};
use keyval_messages::chain::{Change, ChangeRef};
use keyval_messages::client::Reply;
use keyval_messages::follow::{FollowPosition, FollowReply, HeadPosition, follow_command};
use keyval_types::{RangeId, Sequence};
use keyval_wire::codec;

use super::data::{PATIENCE, RANGES, connect, fill, plan, play_round, run, start};
use super::{Release, V0_1, V0_2, V0_3};
use crate::mesh::until;

/// The `DUMP` payload of each key of database 0.
type Dumps = BTreeMap<Bytes, Vec<u8>>;

fn ask(client: &mut Client, arguments: &[impl AsRef<[u8]>]) -> Result<Bytes, String> {
    client.send(&command(arguments)).expect("it is sent");
    match client.receive().expect("a reply") {
        Reply::Bulk(bytes) => Ok(bytes),
        Reply::Error(why) => Err(why.into_owned()),
        other => panic!("{other:?}"),
    }
}

/// A reader gets a packed hash with expiries as a large one, whose fields have another order.
fn with_sorted_fields(payload: Vec<u8>) -> Vec<u8> {
    let Ok(Value::Hash(mut fields)) = rdb::decode_payload(&payload, usize::MAX) else { return payload };
    fields.sort_by(|one, other| one.name.0.cmp(&other.name.0));
    rdb::encode_payload(&Value::Hash(fields))
}

fn dumps(client: &mut Client) -> Dumps {
    let Reply::Array(keys) = run(client, "KEYS *") else { panic!("KEYS replies with an array") };
    let dump = |key| {
        let Reply::Bulk(key) = key else { panic!("{key:?}") };
        let payload = ask(client, &[&b"DUMP"[..], &key]).expect("a payload");
        (key, with_sorted_fields(payload.to_vec()))
    };
    keys.into_iter().map(dump).collect()
}

#[track_caller]
fn assert_has(copies: &[Keyspace], expected: &Dumps) {
    let mut found = Dumps::new();
    for copy in copies {
        found
            .extend(copy.keys().map(|entry| (entry.to_key(), with_sorted_fields(StoredValue::of(copy, entry).dump()))));
    }
    let differing: Vec<_> = expected.keys().filter(|key| found.get(*key) != expected.get(*key)).collect();
    assert!(differing.is_empty() && found.len() == expected.len(), "{} keys, {differing:?} differ", found.len());
}

/// A backup of the ranges of database 0.
struct Backup {
    release: Release,
    copies: Vec<Keyspace>,
    positions: Vec<Option<FollowPosition>>,
    restarts: usize,
}

impl Backup {
    fn by(release: Release) -> Self {
        let copies = (0..RANGES).map(|_| Keyspace::new()).collect();
        Self { release, copies, positions: vec![None; RANGES], restarts: 0 }
    }

    /// Copies a range, up to the present or to its write `last`.
    fn read(&mut self, client: &mut Client, range: usize, last: Option<Sequence>) -> Result<(), String> {
        loop {
            let position = self.positions[range].as_ref();
            let mut request = follow_command(RangeId(range as u16).slots(RANGES).0, position, last);
            if self.release.level >= V0_2.level {
                let form = if self.release.level >= V0_3.level { "any" } else { "range" };
                request[2] = format!("{form}:{range}").into();
            }
            let reply: FollowReply = codec::decode(&ask(client, &request)?).expect("a valid reply");
            if reply.anew {
                self.copies[range] = Keyspace::new();
                self.restarts += usize::from(position.is_some());
            }
            for change in reply.changes.iter().map(ChangeRef::from) {
                let is_known = self.release.level >= V0_2.level || !change.needs_data_types();
                assert!(is_known && !is_deferred_write(change), "{} cannot read {change:?}", self.release.version);
                self.copies[range].apply(change);
            }
            let has_writes = reply.behind == 0 || Some(reply.place.applied.sequence) == last;
            let is_done = has_writes && reply.place.after.is_none();
            self.positions[range] = Some(reply.place);
            if is_done {
                return Ok(());
            }
        }
    }

    fn read_all(&mut self, client: &mut Client) -> Result<(), String> {
        (0..RANGES).try_for_each(|range| self.read(client, range, None))
    }
}

/// Pauses writes, and returns the last one of each range.
fn cut(client: &mut Client) -> Vec<Sequence> {
    run(client, "MESH PAUSE");
    let mut heads: Vec<HeadPosition> = Vec::new();
    until("all heads are paused", PATIENCE, || {
        let Reply::Array(replies) = run(client, "MESH STAMPS") else { panic!("MESH STAMPS replies with an array") };
        let decode = |reply| match reply {
            Reply::Bulk(bytes) => codec::decode(&bytes).expect("a valid position"),
            other => panic!("{other:?}"),
        };
        heads = replies.into_iter().map(decode).collect();
        heads.iter().all(|head| head.paused.is_some())
    });
    run(client, "MESH RESUME");
    heads.iter().map(|head| head.applied.sequence).collect()
}

/// Copies a mesh, follows it, and then reads up to a cut after which it has changed again.
fn back_up(client: &mut Client, release: Release, first_round: usize) {
    let mut backup = Backup::by(release);
    backup.read_all(client).expect("the release has all types");
    assert_has(&backup.copies, &dumps(client));
    play_round(client, release, first_round);
    backup.read_all(client).expect("the release has all types");
    assert_has(&backup.copies, &dumps(client));

    // An attempt fails only if this machine stalls for so long that the head gives the backup up.
    let has_cut = (1..=3).any(|attempt| {
        backup.read_all(client).expect("the release has all types");
        backup.restarts = 0;
        play_round(client, release, first_round + 2 * attempt - 1);
        let stamps = cut(client);
        let expected = dumps(client);
        play_round(client, release, first_round + 2 * attempt);
        (0..RANGES).try_for_each(|range| backup.read(client, range, Some(stamps[range]))).expect("replies");
        if backup.restarts == 0 {
            assert_has(&backup.copies, &expected);
        }
        backup.restarts == 0
    });
    assert!(has_cut, "the copy restarts at each cut");
}

/// Copies the only key, the filter `{t}seen`, as the mirror of 0.3.0 does, and adds items between its pages.
fn mirror_filter(client: &mut Client) {
    let mut copy = Keyspace::new();
    let mut pages = 0;
    for range in 0..RANGES {
        let mut request = Request { takes_page: true, ..Request::default() };
        while request.copy.is_some() || request.position.as_ref().is_none_or(|it| it.cursor != Cursor::End) {
            if request.copy.is_some() {
                run(client, &format!("BF.ADD {{t}}seen page{pages}"));
                pages += 1;
            }
            let name = format!("any:{range}");
            let arguments = [&b"MESH"[..], b"FOLLOW", name.as_bytes(), updates::OPTION, &codec::encode(&request)];
            let response: Response = codec::decode(&ask(client, &arguments).expect("a reply")).expect("a response");
            request = Request { position: Some(response.position), takes_page: true, ..Request::default() };
            for (key, update) in response.updates {
                let Update::Patch(patch) = update else { panic!("{update:?}") };
                assert_eq!(patch.is_new, copy.is_empty(), "the copy starts once");
                for element in patch.elements() {
                    let name = [&patch.prefix[..], &element.subkey].concat().into();
                    let change = Change::PutElement(name, element.value.clone().expect("no bit is cleared"));
                    assert!(!is_deferred_write((&change).into()), "0.3.0 cannot read {change:?}");
                    copy.apply(&change);
                }
                copy.apply(&Change::PutCollection(key.clone(), patch.header));
                request.copy = patch.until.map(|until| (key, until));
            }
        }
    }
    assert!(pages > 0, "the filter takes several pages");
    assert_has(&[copy], &dumps(client));
}

#[track_caller]
fn assert_refused(client: &mut Client, release: Release, why: &str) {
    let outcome = Backup::by(release).read_all(client);
    assert!(outcome.as_ref().is_err_and(|it| it.contains(why) && it.contains("newer keyval")), "{outcome:?}");
}

#[test]
fn a_reader_of_0_1_0_gets_plain_strings_or_a_refusal() {
    let mesh = start(plan(3).with_spread("auto"));
    let client = &mut connect(&mesh);
    fill(client, V0_1);
    // A blocking pop leaves a receipt.
    run(client, "RPUSH gone a;BLPOP gone 1");
    back_up(client, V0_1, 1);
    run(client, "SADD set a");
    assert_refused(client, V0_1, "type set");
}

#[test]
fn a_reader_of_0_2_0_gets_no_tombstone_and_a_refusal_of_what_it_lacks() {
    let mesh = start(plan(3).with_spread("auto"));
    let client = &mut connect(&mesh);
    fill(client, V0_2);
    back_up(client, V0_2, 1);
    for (script, why) in [
        ("JSON.SET newer $ 1", "type ReJSON-RL"),
        ("BF.ADD newer a", "type MBbloom--"),
        ("XADD newer IDMP producer first * a 1", "idempotent producers"),
    ] {
        run(client, script);
        assert_refused(client, V0_2, why);
        run(client, "DEL newer");
    }
}

#[test]
fn a_backup_and_a_mirror_of_0_3_0_get_no_tombstone_and_no_log_of_bits() {
    let mesh = start(plan(3).with_spread("auto"));
    let client = &mut connect(&mesh);
    fill(client, V0_3);
    back_up(client, V0_3, 1);
    for key in dumps(client).into_keys().filter(|key| key != "{t}seen") {
        run(client, &format!("DEL {}", String::from_utf8_lossy(&key)));
    }
    mirror_filter(client);
}
