//! `keyval migrate --verify`: compares both sides, a page of keys at a time.
//!
//! The first pass compares every key of the source. The second looks for keys that only the mesh has.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_types::Database;

use super::source::Source;
use super::target::Target;
use super::{Result, libraries};
use crate::transfer::verify::{Comparison, Summarized};

/// How far expiry times may differ if the source reports only a key's remaining TTL, as before Redis 7.0.
const INEXACT_EXPIRY_TOLERANCE_MS: u64 = 2_000;

/// Compares the source with the mesh and prints the differences. Returns whether there are none.
pub fn run(source: &mut Source, target: &mut Target, json: bool) -> Result<bool> {
    let tolerance_ms = if source.has_exact_expiry { 0 } else { INEXACT_EXPIRY_TOLERANCE_MS };
    let mut comparison = Comparison::new(json, "the mesh", tolerance_ms);
    let patterns = target.selection.patterns.clone();
    let in_source = source.databases()?;
    for (from, to) in target.scope(&in_source)? {
        if in_source.contains(&from) {
            source.scan(from, &patterns, |source, _, keys| {
                comparison.compare(from, &keys, |keys| read(source, target, (from, to), keys))
            })?;
        }
        target.scan(to, |target, keys| {
            if in_source.contains(&from) {
                let keys = source.doubtful(from, keys)?;
                return comparison.compare(from, &keys, |keys| read(source, target, (from, to), keys));
            }
            keys.into_iter().for_each(|key| comparison.report_extra(from, key));
            Ok(())
        })?;
    }
    comparison.compare_libraries(libraries::of_source(source)?, &libraries::of_mesh(target)?);
    Ok(comparison.finish())
}

fn read(
    source: &mut Source,
    target: &mut Target,
    (from, to): (u64, Database),
    keys: &[Bytes],
) -> Result<Vec<(Summarized, Summarized)>> {
    let time_ms = target.latest_ms();
    let mut theirs: BTreeMap<Bytes, Summarized> = BTreeMap::new();
    source.dump(from, keys, |dump| {
        theirs.insert(dump.name.clone(), Summarized::of(&dump, time_ms));
        Ok(())
    })?;
    let ours = target.dump(to, keys, |dump| Summarized::of(&dump, time_ms))?;
    Ok(keys.iter().map(|key| theirs[key].clone()).zip(ours).collect())
}
