//! Copies with `SCAN` and `DUMP`, for a source that forbids replication. Writes to a key after it was copied are missed.

use super::store::Store;
use super::{Migration, Result};
use crate::backup::writing::Writer;
use crate::transfer::progress::Phase;

pub fn copy(Migration { source, target, libraries, progress }: &mut Migration) -> Result<()> {
    progress.notice("this copy is not live: it misses writes that the source takes from now on");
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
    libraries.copy(source, target)
}
