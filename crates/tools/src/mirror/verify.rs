//! `keyval mirror --verify`: compares both sides, a page of keys at a time.
//!
//! The first pass compares every key of the source. The second looks for keys that only the target has.

use std::time::Duration;

use bytes::Bytes;
use keyval_os::clock::wall_ms;

use super::server::{Server, Side};
use super::{Result, repair};
use crate::transfer::verify::reading::{Reading, advance_all};
use crate::transfer::verify::{Comparison, Listing, Sides};
use keyval_engine::values::Kind;
use keyval_os::output::complain;

/// How long a side may be unavailable.
const PATIENCE: Duration = Duration::from_secs(60);

/// Which keys are compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    All,
    /// Only the keys of the source that the target lacks, so that hardly any value is read.
    Absent,
    /// All, and those that differ are listed for the mirror to copy again.
    Repairing,
}

/// Compares the source with the target and prints the differences. Returns whether there are none.
/// With `repairs`, the result is that of a second comparison, after the running mirror has copied the keys that differ.
pub fn run(source: &mut Server, target: &mut Server, skipped: &[Kind], repairs: bool, json: bool) -> Result<bool> {
    if repairs && compare_keys(source, target, skipped, Extent::Repairing, Listing::of(json))?.finish() > 0 {
        complain("waiting for the mirror to copy these keys again");
        repair::wait(target)?;
    }
    let mut comparison = compare_keys(source, target, skipped, Extent::All, Listing::of(json))?;
    let theirs = source.retry(PATIENCE, Server::libraries)?;
    comparison.compare_libraries(theirs, &target.retry(PATIENCE, Server::libraries)?);
    if let Some((theirs, ours)) = source.retry(PATIENCE, Server::indexes)?.zip(target.retry(PATIENCE, Server::indexes)?)
    {
        comparison.compare_indexes(&theirs, &ours);
    }
    Ok(comparison.finish() == 0)
}

/// The number of keys that differ.
pub fn count_differences(source: &mut Server, target: &mut Server, skipped: &[Kind], extent: Extent) -> Result<u64> {
    compare_keys(source, target, skipped, extent, Listing::None).map(Comparison::finish)
}

fn compare_keys(
    source: &mut Server,
    target: &mut Server,
    skipped: &[Kind],
    extent: Extent,
    listing: Listing,
) -> Result<Comparison> {
    let sides = Sides {
        target_name: "the target",
        has_exact_expiry: !target.is_redis_6(),
        clock: wall_ms,
        clock_lead_ms: 1_000,
    };
    let mut comparison = Comparison::new(listing, sides);
    comparison.skipped = skipped.to_vec();
    let in_source = source.retry(PATIENCE, Server::databases)?;
    let in_target = target.retry(PATIENCE, Server::databases)?;
    for &database in in_source.union(&in_target) {
        let source_has_it = in_source.contains(&database);
        let target_has_it = in_target.contains(&database);
        let mut compare = |source: &mut Server, target: &mut Server, keys: &[Bytes]| {
            comparison.compare(database, keys, |side, readings| match side {
                Side::Source => read(source, source_has_it.then_some(database), readings),
                Side::Target => read(target, target_has_it.then_some(database), readings),
            })?;
            if extent == Extent::Repairing {
                repair::request(target, database, &comparison.differing_keys)
            } else {
                Ok(())
            }
        };
        if source_has_it {
            scan(source, database, |source, mut keys| {
                if target_has_it && extent == Extent::Absent {
                    keys = target.retry(PATIENCE, |target| target.absent(database, &keys))?;
                }
                compare(source, target, &keys)
            })?;
        }
        if target_has_it && extent != Extent::Absent {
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
    if server.mesh.is_some() {
        // A mesh hides keys from a restricted user. Only one with access to all may ask for the empty key.
        server.retry(PATIENCE, |server| server.absent(database, &[Bytes::new()]))?;
    }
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
