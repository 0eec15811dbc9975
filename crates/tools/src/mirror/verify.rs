//! `keyval mirror --verify`: compares both sides, a page of keys at a time.
//!
//! The first pass compares every key of the source. The second looks for keys that only the target has.

use std::time::Duration;

use bytes::Bytes;
use keyval_os::clock::wall_ms;

use super::Result;
use super::server::{Server, Side};
use crate::transfer::verify::reading::{Reading, advance_all};
use crate::transfer::verify::{Comparison, Listing, Sides};

/// How long a side may be unavailable.
const PATIENCE: Duration = Duration::from_secs(60);

const SIDES: Sides = Sides { target_name: "the target", has_exact_expiry: true, clock: wall_ms, clock_lead_ms: 1_000 };

/// Which keys are compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    All,
    /// Only the keys of the source that the target lacks, so that hardly any value is read.
    Absent,
}

/// Compares the source with the target and prints the differences. Returns whether there are none.
pub fn run(source: &mut Server, target: &mut Server, json: bool) -> Result<bool> {
    let mut comparison = compare_keys(source, target, Extent::All, Listing::of(json))?;
    let theirs = source.retry(PATIENCE, Server::libraries)?;
    comparison.compare_libraries(theirs, &target.retry(PATIENCE, Server::libraries)?);
    if let Some((theirs, ours)) = source.retry(PATIENCE, Server::indexes)?.zip(target.retry(PATIENCE, Server::indexes)?)
    {
        comparison.compare_indexes(&theirs, &ours);
    }
    Ok(comparison.finish() == 0)
}

/// The number of keys that differ.
pub fn count_differences(source: &mut Server, target: &mut Server, extent: Extent) -> Result<u64> {
    compare_keys(source, target, extent, Listing::None).map(Comparison::finish)
}

fn compare_keys(source: &mut Server, target: &mut Server, extent: Extent, listing: Listing) -> Result<Comparison> {
    let mut comparison = Comparison::new(listing, SIDES);
    let in_source = source.retry(PATIENCE, Server::databases)?;
    let in_target = target.retry(PATIENCE, Server::databases)?;
    for &database in in_source.union(&in_target) {
        let source_has_it = in_source.contains(&database);
        let target_has_it = in_target.contains(&database);
        let mut compare = |source: &mut Server, target: &mut Server, keys: &[Bytes]| {
            comparison.compare(database, keys, |side, readings| match side {
                Side::Source => read(source, source_has_it.then_some(database), readings),
                Side::Target => read(target, target_has_it.then_some(database), readings),
            })
        };
        if source_has_it {
            scan(source, database, |source, mut keys| {
                if target_has_it && extent == Extent::Absent {
                    keys = target.retry(PATIENCE, |target| target.absent(database, &keys))?;
                }
                compare(source, target, &keys)
            })?;
        }
        if target_has_it && extent == Extent::All {
            scan(target, database, |target, mut keys| {
                if source_has_it {
                    keys = source.retry(PATIENCE, |source| source.absent(database, &keys))?;
                }
                compare(source, target, &keys)
            })?;
        }
    }
    Ok(comparison)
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

/// Completes the readings. `database` is None if the side does not have it.
fn read(server: &mut Server, database: Option<u64>, readings: &mut [Reading]) -> Result<()> {
    let Some(database) = database else {
        readings.iter_mut().for_each(Reading::set_absent);
        return Ok(());
    };
    while !readings.iter().all(Reading::is_done) {
        server.retry(PATIENCE, |server| server.attempt(database, |client| advance_all(client, readings)))?;
    }
    Ok(())
}
