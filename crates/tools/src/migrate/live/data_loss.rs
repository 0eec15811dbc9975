//! Keeps a source that has lost its data from emptying the mesh, which may then hold the only copy.

use std::collections::BTreeMap;

use keyval_types::Slot;

use super::shard::Shard;
use crate::migrate::{Error, Migration, Result};

const ADVICE: &str = "so the mesh is left as it was; run again with --replace to overwrite it";

pub fn replication_ids(shards: &[Shard]) -> Vec<String> {
    shards.iter().map(|shard| shard.feed.state().received.replication_id.clone()).collect()
}

/// Fails if the source is empty while the mesh has keys, or if a primary with a new replication id has less than half as many keys
/// as the mesh has for that primary's slots.
///
/// `copied` has the replication ids that the mesh's data came from, and `shards` are in the order of the source's primaries.
pub fn check(migration: &mut Migration, shards: &[Shard], copied: &[String]) -> Result<()> {
    if migration.source.databases()?.is_empty() && migration.target.has_keys()? {
        return Err(Error::Source(format!("it has come back empty, {ADVICE}")));
    }
    let current = replication_ids(shards);
    if copied.iter().all(|id| current.contains(id)) {
        return Ok(());
    }
    let counts = count_keys(migration)?;
    for (primary, _) in migration.source.primaries().iter().zip(current).filter(|(_, id)| !copied.contains(id)) {
        let Counts { in_source, in_mesh } = counts.get(primary).copied().unwrap_or_default();
        if 2 * in_source < in_mesh {
            let loss =
                format!("{primary} has restarted or been replaced, and has {in_source} keys instead of {in_mesh}");
            return Err(Error::Source(format!("{loss}, {ADVICE}")));
        }
    }
    Ok(())
}

#[derive(Clone, Copy, Default)]
struct Counts {
    in_source: usize,
    in_mesh: usize,
}

/// Counts the migration's keys in the source and in the mesh, grouped by the source primary that serves their slots.
fn count_keys(Migration { source, target, .. }: &mut Migration) -> Result<BTreeMap<String, Counts>> {
    let mut counts: BTreeMap<String, Counts> = BTreeMap::new();
    for database in source.databases()? {
        source.scan(database, &target.selection.patterns, |_, primary, keys| {
            counts.entry(primary.to_owned()).or_default().in_source += keys.len();
            Ok(())
        })?;
    }
    for (_, database) in target.claimed() {
        target.scan(database, |_, keys| {
            for primary in keys.iter().filter_map(|key| source.owner(Slot::of_key(key))) {
                counts.entry(primary.to_owned()).or_default().in_mesh += 1;
            }
            Ok(())
        })?;
    }
    Ok(counts)
}
