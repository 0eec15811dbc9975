//! `--verify --repair`: the verification lists the keys that differ in the target, and the running mirror copies them again.
//!
//! Only the mirror writes keys, so that a repair cannot overtake or undo one of its edits.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::status::Location;
use keyval_types::{Database, RangeId};

use super::checkpoint::REPAIR_KEY;
use super::server::{RETRY_PAUSE, Server, Side, strings};
use super::source::Source;
use super::{Error, Result};

/// How long the list may stay as long as it is.
const PATIENCE: Duration = Duration::from_secs(60);

const KEYS_PER_ROUND: &str = "256";

/// A key that is being copied again.
pub struct Repair {
    member: Bytes,
    pub range: RangeId,
    pub key: Bytes,
}

pub fn request(target: &mut Server, database: u64, keys: &[Bytes]) -> Result<()> {
    let members = keys.iter().map(|key| [format!("{database}:").as_bytes(), key].concat());
    let command: Vec<Vec<u8>> = [b"SADD".to_vec(), REPAIR_KEY.into()].into_iter().chain(members).collect();
    if keys.is_empty() { Ok(()) } else { target.retry(PATIENCE, |target| target.call(0, &command)).map(drop) }
}

/// Waits until the mirror has copied the listed keys.
pub fn wait(target: &mut Server) -> Result<()> {
    let mut progress = (Reply::Null, Instant::now());
    loop {
        match target.retry(PATIENCE, |target| target.call(0, &["SCARD", REPAIR_KEY]))? {
            Reply::Integer(0) => return Ok(()),
            left if left != progress.0 => progress = (left, Instant::now()),
            _ if progress.1.elapsed() > PATIENCE => {
                return Err(Error::Input("no mirror is copying the keys that differ; it will when it runs".into()));
            }
            _ => thread::sleep(RETRY_PAUSE), // polling interval
        }
    }
}

/// Strikes `done` from the list, and returns the next keys. `ranges` is the number of the source's ranges.
pub fn exchange(done: &[Repair], source: &mut Source, target: &mut Server, ranges: usize) -> Result<Vec<Repair>> {
    strike(target, done.iter().map(|repair| repair.member.clone()))?;
    let mut repairs = Vec::new();
    for member in strings(target.call(0, &["SRANDMEMBER", REPAIR_KEY, KEYS_PER_ROUND])?) {
        let colon = member.iter().position(|byte| *byte == b':');
        let number = colon.and_then(|colon| std::str::from_utf8(&member[..colon]).ok()?.parse::<u64>().ok());
        let key = member.slice(colon.map_or(0, |colon| colon + 1)..);
        let range = match number {
            Some(0) => Some(locate(source, &key)?),
            number => number.and_then(|number| Database::new(number as i64)).map(|it| it.pinned_range(source.sharded)),
        };
        match range.filter(|range| usize::from(range.0) < ranges) {
            Some(range) => repairs.push(Repair { member, range, key }),
            // The mirror has yet to learn of this range.
            None if number == Some(0) => {}
            None => {
                // The source does not have this database.
                number.map(|database| target.call(database, &[&b"UNLINK"[..], &key])).transpose()?;
                strike(target, std::iter::once(member))?;
            }
        }
    }
    Ok(repairs)
}

fn strike(target: &mut Server, members: impl Iterator<Item = Bytes>) -> Result<()> {
    let command: Vec<Bytes> = [Bytes::from("SREM"), Bytes::from(REPAIR_KEY)].into_iter().chain(members).collect();
    if command.len() > 2 { target.call(0, &command).map(drop) } else { Ok(()) }
}

fn locate(source: &mut Source, key: &[u8]) -> Result<RangeId> {
    let reply = source.server.call(0, &[&b"MESH"[..], b"LOCATE", key])?;
    let location = if let Reply::Bulk(json) = reply { serde_json::from_slice::<Location>(&json).ok() } else { None };
    location
        .map(|it| RangeId(it.range))
        .ok_or_else(|| Error::Refused(Side::Source, "a reply to MESH LOCATE is malformed".into()))
}
