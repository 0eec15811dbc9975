//! Copies with `SCAN` and `DUMP`, for a source that forbids replication.
//!
//! Such a copy misses the writes to a key after it was read, and nothing announces them. So both
//! sides are compared afterwards, and the migration fails if they differ.

use std::thread;

use super::store::Store;
use super::{Error, Migration, Result, verify};
use crate::backup::writing::Writer;
use crate::transfer::cut_over::{CutOver, QUIET_TIME};
use crate::transfer::losses::Losses;
use crate::transfer::progress::Phase;
use crate::transfer::verify::Listing;

/// Returns once the mesh equals the source, with the losses that were accepted.
pub(super) fn run(migration: &mut Migration, options: CutOver<'_>) -> Result<Losses> {
    copy_keys(migration)?;
    let Migration { source, target, libraries, progress } = migration;
    progress.notice("comparing both sides");
    thread::sleep(QUIET_TIME); // deliberate delay: a small copy may fit between two writes of a client
    // Keys may have moved to a primary that the copy did not know.
    source.discover()?;
    let comparison = verify::compare_keys(source, target, Listing::None)?;
    libraries.copy(source, target)?;
    let missing = comparison.missing;
    let differing = comparison.finish();
    let losses = options.watch.losses(|_| Ok::<_, Error>(missing));
    if !losses.are_accepted(options.cache) {
        return Err(Error::Incomplete(losses));
    }
    // A cache that has lost keys may lack any key, but must not serve an outdated one.
    let excused = if losses.is_empty() { 0 } else { missing };
    if differing > excused { Err(Error::Differs(differing - excused)) } else { Ok(losses) }
}

fn copy_keys(Migration { source, target, progress, .. }: &mut Migration) -> Result<()> {
    progress.notice("this copy is not live: it fails unless the source's writers are stopped");
    progress.enter(Phase::Scanning);
    target.clear_all()?;
    let (mut connection, patterns) = (target.connection()?, target.selection.patterns.clone());
    let mut writer = Writer::new(&mut connection);
    for database in source.databases()? {
        source.scan(database, &patterns, |source, _, keys| {
            let mut store = Store::new(target, &mut writer, database)?;
            source.dump(database, &keys, |dump| store.put(dump, |_| {}))?;
            store.flush()?;
            progress.update(|status| status.keys = writer.written);
            Ok(())
        })?;
    }
    Ok(())
}
