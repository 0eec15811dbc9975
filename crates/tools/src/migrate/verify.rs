//! `keyval migrate --verify`: compares both sides, a page of keys at a time.
//!
//! The first pass compares every key of the source. The second looks for keys that only the mesh has.

use bytes::Bytes;
use keyval_os::clock::wall_ms;

use super::source::Source;
use super::target::Target;
use super::{Result, indexes, libraries};
use crate::transfer::Side;
use crate::transfer::verify::reading::Reading;
use crate::transfer::verify::{Comparison, Listing, Sides};

/// Compares the source with the mesh and prints the differences. Returns whether there are none.
pub fn run(source: &mut Source, target: &mut Target, json: bool) -> Result<bool> {
    let mut comparison = compare_keys(source, target, Listing::of(json))?;
    comparison.compare_libraries(libraries::of_source(source)?, &libraries::of_mesh(target)?);
    let theirs = indexes::of_source(source, target)?;
    if !theirs.is_empty() {
        comparison.compare_indexes(&theirs, &indexes::of_mesh(target)?);
    }
    Ok(comparison.finish() == 0)
}

/// The number of keys that differ. A key that was evicted and then written again exists in the
/// mesh, so only its value shows the loss.
pub fn count_differences(source: &mut Source, target: &mut Target) -> Result<u64> {
    compare_keys(source, target, Listing::None).map(Comparison::finish)
}

pub fn compare_keys(source: &mut Source, target: &mut Target, listing: Listing) -> Result<Comparison> {
    let sides = Sides {
        target_name: "the mesh",
        has_exact_expiry: source.has_exact_expiry,
        clock: wall_ms,
        clock_lead_ms: target.clock_lead_ms.max(source.clock_lead_ms),
    };
    let mut comparison = Comparison::new(listing, sides);
    let patterns = target.selection.patterns.clone();
    let in_source = source.databases()?;
    for (from, to) in target.scope(&in_source)? {
        let source_has_it = in_source.contains(&from);
        let mut compare = |source: &mut Source, target: &mut Target, mut keys: Vec<Bytes>| {
            // A key that the operator has agreed to skip is no loss.
            keys.retain(|key| !target.skipped.contains(&(from, key.clone())));
            comparison.compare(from, &keys, |side, readings| match side {
                Side::Source if source_has_it => source.read_values(from, readings),
                Side::Source => {
                    readings.iter_mut().for_each(Reading::set_absent);
                    Ok(())
                }
                Side::Target => target.read_values(to, readings),
            })
        };
        if source_has_it {
            source.scan(from, &patterns, |source, _, keys| compare(source, target, keys))?;
        }
        target.scan(to, |target, keys| {
            let keys = if source_has_it { source.doubtful(from, keys)? } else { keys };
            compare(source, target, keys)
        })?;
    }
    Ok(comparison)
}
