//! Reads and creates the search indexes of a mesh, for backups and exports.

use bytes::Bytes;
use keyval_client::ClientError;
use keyval_messages::client::Reply;
use keyval_os::output::complain;

use super::Failure;
use super::connection::{Connection, is_transient};
use crate::transfer::indexes::{self, IndexDefinition};

/// The definition of every index, or why the mesh does not reveal them.
pub fn fetch(connection: &mut Connection) -> Result<Result<Vec<IndexDefinition>, String>, Failure> {
    indexes::fetch(&mut |database, command| call(connection, database, command))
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
        indexes::create(index, existing, &mut |database, command| call(connection, database, command))?
            .map_err(Failure::Input)
    })
}

fn call(connection: &mut Connection, database: u64, command: &[Bytes]) -> Result<Result<Reply, String>, Failure> {
    loop {
        match connection.call_in(database, command) {
            Err(ClientError::Refused(why)) if is_transient(&why) => connection.wait(ClientError::Refused(why))?,
            Err(ClientError::Refused(why)) => return Ok(Err(why)),
            other => return Ok(Ok(other?)),
        }
    }
}
