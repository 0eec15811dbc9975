//! What archives and backups store of the keys.

use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::Change;
use keyval_messages::changes::{put_change, read_all};
use keyval_messages::follow::{FollowPosition, FollowReply, HeadPosition};
use keyval_types::Generation;

use super::golden::{Golden, case};
use super::samples::*;

#[test]
fn archive_records_keep_their_bytes() {
    let encode = |change: &Change| {
        let mut bytes = Vec::new();
        put_change(&mut bytes, change.into());
        bytes
    };
    let decode = |bytes: &[u8], _: &Change| {
        let [change] = read_all(bytes.to_vec().into()).expect("changes").try_into().expect("one change");
        change
    };
    let copy = Some(ArchivedCopy { epoch: EPOCH, generation: Generation(3), applied: STAMP, whole: true });
    Golden::open("archive.txt")
        .check(changes(), encode, decode)
        .cbor(case("Record", Record { range: RANGE, copy, changes: all_changes().into() }))
        .finish();
}

#[test]
fn backup_records_and_digests_keep_their_bytes() {
    let place = FollowPosition { applied: STAMP, after: Some(KEY), in_elements: false };
    let mut golden = Golden::open("backup.txt")
        .cbor(changes())
        .cbor(case("Followed", FollowReply { anew: true, changes: all_changes(), place, behind: 4 }))
        .cbor(case("Headed", HeadPosition { applied: STAMP, paused: Some((1000, 2)) }));
    for (name, expires_ms) in [("digest/persistent", None), ("digest/expiring", Some(EXPIRY_MS))] {
        let mut keyspace = Keyspace::default();
        keyspace.apply(&Change::Put(KEY, value(expires_ms)));
        golden.bytes(name, &keyspace.digest().to_be_bytes());
    }
    golden.finish();
}
