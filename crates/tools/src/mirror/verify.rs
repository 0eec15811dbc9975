//! `keyval mirror --verify`: compares both sides, a page of keys at a time.
//!
//! The first pass compares every key of the source. The second looks for keys that only the target has.

use std::time::Duration;

use bytes::Bytes;
use keyval_client::command;
use keyval_os::clock::wall_ms;

use super::Result;
use super::server::{Server, receive};
use crate::transfer::Dump;
use crate::transfer::verify::{Comparison, Summarized};

/// How long a side may be unavailable.
const PATIENCE: Duration = Duration::from_secs(60);

/// What expires within this time is not compared, because the clocks of the sides may differ.
const CLOCK_MARGIN_MS: u64 = 1_000;

/// Compares the source with the target and prints the differences. Returns whether there are none.
pub fn run(source: &mut Server, target: &mut Server, json: bool) -> Result<bool> {
    let mut comparison = Comparison::new(json, "the target", 0);
    let (in_source, in_target) =
        (source.retry(PATIENCE, Server::databases)?, target.retry(PATIENCE, Server::databases)?);
    for &database in in_source.union(&in_target) {
        let (source_has_it, target_has_it) = (in_source.contains(&database), in_target.contains(&database));
        let mut compare = |source: &mut Server, target: &mut Server, keys: &[Bytes]| {
            comparison.compare(database, keys, |keys| {
                let time_ms = wall_ms() + CLOCK_MARGIN_MS;
                let theirs = summarize(source, source_has_it.then_some(database), keys, time_ms)?;
                let ours = summarize(target, target_has_it.then_some(database), keys, time_ms);
                ours.map(|ours| theirs.into_iter().zip(ours).collect())
            })
        };
        if source_has_it {
            scan(source, database, |source, keys| compare(source, target, &keys))?;
        }
        if target_has_it {
            scan(target, database, |target, mut keys| {
                if source_has_it {
                    keys = source.retry(PATIENCE, |source| source.absent(database, &keys))?;
                }
                compare(source, target, &keys)
            })?;
        }
    }
    let theirs = source.retry(PATIENCE, Server::libraries)?;
    comparison.compare_libraries(theirs, &target.retry(PATIENCE, Server::libraries)?);
    Ok(comparison.finish())
}

fn scan(
    server: &mut Server,
    database: u64,
    mut visit: impl FnMut(&mut Server, Vec<Bytes>) -> Result<()>,
) -> Result<()> {
    let mut cursor = Some(Bytes::from_static(b"0"));
    while let Some(from) = cursor {
        let (keys, next) = server.retry(PATIENCE, |server| server.scan(database, &from))?;
        visit(server, keys)?;
        cursor = next;
    }
    Ok(())
}

/// `database` is None if the side does not have it. Only one value is in memory at a time.
fn summarize(server: &mut Server, database: Option<u64>, keys: &[Bytes], time_ms: u64) -> Result<Vec<Summarized>> {
    let Some(database) = database else {
        let absent = |key: &Bytes| Dump { name: key.clone(), payload: None, expires_ms: None };
        return Ok(keys.iter().map(|key| Summarized::of(&absent(key), time_ms)).collect());
    };
    let commands = keys.iter().flat_map(|key| [&b"DUMP"[..], b"PEXPIRETIME"].map(|name| command(&[name, key])));
    let commands = commands.collect::<Vec<_>>().concat();
    server.retry(PATIENCE, |server| {
        server.attempt(database, |client| {
            client.send(&commands)?;
            let mut summaries = Vec::with_capacity(keys.len());
            for key in keys {
                summaries.push(Summarized::of(&Dump::new(key.clone(), receive(client)?, &receive(client)?), time_ms));
            }
            Ok(summaries)
        })
    })
}
