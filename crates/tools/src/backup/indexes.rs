//! Reads and creates the search indexes of a mesh, for backups and exports.

use bytes::Bytes;
use keyval_os::output::complain;

use super::Failure;
use super::connection::Connection;
use crate::transfer::indexes::{self, IndexDefinition};

/// The definition of every index, or why the mesh does not reveal them.
pub fn fetch(connection: &mut Connection) -> Result<Result<Vec<IndexDefinition>, String>, Failure> {
    indexes::fetch(&mut |database, command| connection.try_call_in(database, command))
}

/// The definition of every index. A user who may not list them gets a warning, and none.
pub fn fetch_for_export(connection: &mut Connection) -> Result<Vec<IndexDefinition>, Failure> {
    match fetch(connection)? {
        Err(why) if why.starts_with("NOPERM ") => {
            complain("warning: the export has no search indexes, because the user lacks the permission +mesh|indexes");
            Ok(Vec::new())
        }
        listed => listed.map_err(|why| Failure::Input(format!("cannot list the search indexes: {why}"))),
    }
}

/// Creates indexes, replacing those of the same names.
pub fn load(connection: &mut Connection, definitions: &[IndexDefinition]) -> Result<(), Failure> {
    if definitions.is_empty() {
        return Ok(());
    }
    let existing = fetch(connection)?.map_err(Failure::Input)?;
    definitions.iter().try_for_each(|index| {
        let existing = existing.iter().find(|other| other.has_name_of(index));
        indexes::create(index, existing, &mut |database, command| connection.try_call_in(database, command))?
            .map_err(Failure::Input)
    })
}

/// Makes the mesh's indexes and aliases equal to `wanted`, in the databases for which `is_chosen` holds.
pub fn replace(
    connection: &mut Connection,
    wanted: &[IndexDefinition],
    is_chosen: impl Fn(&IndexDefinition) -> bool,
) -> Result<(), Failure> {
    let mut existing = fetch(connection)?.map_err(Failure::Input)?;
    existing.retain(is_chosen);
    // An index that is dropped may hold a name that a wanted one needs.
    let mut kept = existing.clone();
    kept.retain(|index| wanted.contains(index));
    let call = &mut |database, command: &[Bytes]| connection.try_call_in(database, command);
    indexes::synchronize(&kept, &existing, call)?.map_err(Failure::Input)?;
    indexes::synchronize(wanted, &kept, call)?.map_err(Failure::Input)
}
