//! Makes room in a target that is full, once the source has shrunk.
//!
//! A full target refuses each transaction for its checkpoint, and so never gets the deletions in it. It does accept plain
//! deletions. So the mirror deletes the keys that the source no longer has, and those that have lost half of their length.
//! The latter have changed since the checkpoint, so the next round finds them missing and copies them again.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_client::command;
use keyval_engine::keyspace::updates::Request;
use keyval_messages::client::Reply;

use super::checkpoint::{self, Checkpoint};
use super::server::Server;
use super::source::Source;
use super::{Error, Result};
use crate::transfer::kind_named;

/// The source is checked for lost ranges before each deletion of about this many keys.
const KEYS_PER_CHECK: usize = 50_000;

/// Returns the number of deleted keys. `saved` is the target's checkpoint.
pub fn make(source: &mut Source, target: &mut Server, saved: &Checkpoint, accepts_loss: bool) -> Result<usize> {
    let mut deleted = 0;
    let in_source = source.server.databases()?;
    for database in target.databases()?.intersection(&in_source).copied() {
        let mut cursor = Some(Bytes::from_static(b"0"));
        let mut doomed = Vec::new();
        let mut has_shrunk = false;
        while let Some(from) = cursor {
            let keys;
            (keys, cursor) = target.scan(database, &from)?;
            let theirs = lengths(&mut source.server, database, &keys)?;
            for (key, ours) in lengths(target, database, &keys)? {
                let length = theirs.get(&key);
                if length.is_none_or(|length| *length < ours / 2) {
                    has_shrunk |= length.is_some();
                    doomed.push(key);
                }
            }
            if doomed.is_empty() || doomed.len() < KEYS_PER_CHECK && cursor.is_some() {
                continue;
            }
            if !accepts_loss {
                check_for_loss(source, saved)?;
            }
            target.call(0, &["HDEL", checkpoint::KEY, checkpoint::CONSISTENT])?;
            if has_shrunk {
                // Until those keys are back, a promotion must not call the target complete.
                target.call(0, &["HDEL", checkpoint::KEY, checkpoint::AS_OF])?;
            }
            deleted += doomed.len();
            for keys in std::mem::take(&mut doomed).chunks(1_000) {
                target.call(database, &[&[Bytes::from_static(b"UNLINK")], keys].concat())?;
            }
        }
    }
    Ok(deleted)
}

/// The keys of a range that the source has lost are absent too, and the target has their last copy.
fn check_for_loss(source: &mut Source, saved: &Checkpoint) -> Result<()> {
    let request = |position| Request { position: Some(position), copy: None, wanted: Vec::new(), takes_page: false };
    let positions = saved.ranges.iter().filter_map(|(range, saved)| Some((*range, saved.position.clone()?)));
    let written: Vec<_> = positions.filter(|(_, position)| position.applied.sequence.0 > 0).collect();
    let requests: Vec<_> = written.iter().map(|(range, position)| (*range, request(position.clone()))).collect();
    for ((range, position), response) in written.iter().zip(source.read(&requests)?) {
        if response?.position.begun != position.begun {
            return Err(Error::Loss(*range));
        }
    }
    Ok(())
}

/// The length of each of these keys that exists. It is zero if the server does not tell.
fn lengths(server: &mut Server, database: u64, keys: &[Bytes]) -> Result<BTreeMap<Bytes, i64>> {
    let mut lengths = BTreeMap::new();
    for keys in keys.chunks(250) {
        server.attempt(database, |client| {
            client.send(&keys.iter().flat_map(|key| command(&[&b"TYPE"[..], key])).collect::<Vec<u8>>())?;
            let mut measured = Vec::new();
            for key in keys {
                let name = match super::server::receive(client)? {
                    Reply::Simple(name) => name.into_owned(),
                    _ => String::new(),
                };
                lengths.extend((name != "none").then(|| (key.clone(), 0)));
                measured.extend(kind_named(&name).map(|kind| (key, kind.descriptor().length_command)));
            }
            client
                .send(&measured.iter().flat_map(|(key, name)| command(&[name.as_bytes(), key])).collect::<Vec<u8>>())?;
            for (key, _) in measured {
                match client.receive()? {
                    Reply::Integer(length) => _ = lengths.insert(key.clone(), length),
                    Reply::Error(why) if super::server::is_temporary(&why) => {
                        return Err(keyval_client::ClientError::Refused(why.into_owned()));
                    }
                    _ => {}
                }
            }
            Ok(())
        })?;
    }
    Ok(lengths)
}
