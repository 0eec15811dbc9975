//! Creates the tables, and moves a node's copies to the current format.
//!
//! Format 3 has the tables of format 2 and only adds a kind of row (see `rows`). The migration therefore needs no DDL
//! and no table lock, and disturbs neither connected nodes nor other meshes.
//!
//! Before its mesh has committed feature level 3, a copy must stay readable as format 2. The only extended rows then
//! are those of keys that the index rejects. They would contradict the copy's row count, so such a copy has a null
//! count and a *marker*: an extended row with an empty key. A node of format 2 fills in null counts before it writes.
//! A marker beside a count thus proves that such a node has taken over, and that the extended rows are outdated.
//!
//! At level 3 each node deletes its markers and counts the rows of both kinds.
//!
//! Format 4 has the same rows. It says that one may hold a packed hash with expiries. If the database must keep
//! a lower number, each copy with such a row says so itself, from feature level 13 on (`Row::format_notice`).

use std::time::Duration;

use tokio_postgres::types::Type;

use super::cleanup;
use super::connection::{Access, Connection, Transaction};
use super::error::Fault;

/// The newest format that this build reads and writes.
pub const FORMAT: u64 = 4;

const FORMAT_WITH_EXTENDED_ROWS: u64 = 3;

/// Each script produces the next format, starting from an empty database.
const SCRIPTS: &[&str] = &[include_str!("schema.sql"), include_str!("counted.sql")];

/// An SQL condition: this row of `keyval_copies` has a marker row, which a copy of format 2 gets with its first format 3 row.
pub const HAS_MARKER: &str = "EXISTS (SELECT FROM keyval_keys WHERE copy = -keyval_copies.copy AND key = '')";

/// The recorded format, or 0 if there are no tables.
pub fn format(transaction: &Transaction<'_>) -> Result<u64, Fault> {
    let exists: bool = transaction.query_one("SELECT to_regclass('keyval_format') IS NOT NULL", &[])?.get(0);
    if exists { read_format(transaction) } else { Ok(0) }
}

fn read_format(transaction: &Transaction<'_>) -> Result<u64, Fault> {
    let row = transaction.query_one("SELECT coalesce(max(format), 0) FROM keyval_format", &[])?;
    let found = row.get::<_, i64>(0).cast_unsigned();
    if found > FORMAT { Err(Fault::OtherFormat(found)) } else { Ok(found) }
}

/// Creates the tables unless they exist. The `CREATE` privilege is needed only if they do not.
pub fn create(connection: &mut Connection, limit: Duration) -> Result<(), Fault> {
    if connection.transaction(Access::Read, limit, format)? >= SCRIPTS.len() as u64 {
        return Ok(());
    }
    connection.transaction(Access::Write, limit, |transaction| {
        transaction.run_script(
            "SELECT pg_advisory_xact_lock(hashtext('keyval_format'));
             CREATE TABLE IF NOT EXISTS keyval_format (format int8 NOT NULL)",
        )?;
        for (index, script) in SCRIPTS.iter().enumerate().skip(read_format(transaction)? as usize) {
            let format = index + 1;
            transaction.run_script(&format!(
                "{script}; DELETE FROM keyval_format; INSERT INTO keyval_format VALUES ({format})"
            ))?;
        }
        Ok(())
    })
}

/// Clears a copy's row count and inserts its marker row, so that a format 2 reader accepts the copy despite its format 3 rows.
pub fn mark_uncounted(transaction: &Transaction<'_>, copy: i64) -> Result<(), Fault> {
    let statement = "WITH marker AS (INSERT INTO keyval_keys VALUES (-$1, '', '', NULL, 0) ON CONFLICT DO NOTHING)
        UPDATE keyval_copies SET keys = NULL WHERE copy = $1";
    transaction.execute(statement, &[(&copy, Type::INT8)]).map(drop)
}

/// Prepares a node's copies for writing, after an older build may have written them.
pub fn take_over(transaction: &Transaction<'_>, node: i64) -> Result<(), Fault> {
    let parameters = [(&node as _, Type::INT8)];
    // Waits for any transaction that an earlier connection left running.
    transaction.execute("SELECT FROM keyval_copies WHERE node = $1 FOR UPDATE", &parameters)?;
    let outdated = format!("SELECT -copy FROM keyval_copies WHERE node = $1 AND keys IS NOT NULL AND {HAS_MARKER}");
    let outdated: Vec<i64> = transaction.query(&outdated, &parameters)?.iter().map(|row| row.get(0)).collect();
    cleanup::delete_rows(transaction, &outdated)?;
    count_rows(transaction, node)
}

/// Moves a node's copies to format 3. The mesh must have committed feature level 3.
pub fn migrate(transaction: &Transaction<'_>, node: i64, mesh: &str) -> Result<(), Fault> {
    let delete_markers = "DELETE FROM keyval_keys
        WHERE copy = ANY(ARRAY(SELECT -copy FROM keyval_copies WHERE node = $1 AND keys IS NULL)) AND key = ''";
    transaction.execute(delete_markers, &[(&node, Type::INT8)])?;
    count_rows(transaction, node)?;
    record_format(transaction, mesh, FORMAT_WITH_EXTENDED_ROWS).map(drop)
}

fn count_rows(transaction: &Transaction<'_>, node: i64) -> Result<(), Fault> {
    let uncounted = format!("SELECT copy FROM keyval_copies WHERE node = $1 AND keys IS NULL AND NOT {HAS_MARKER}");
    for row in transaction.query(&uncounted, &[(&node, Type::INT8)])? {
        let count = "UPDATE keyval_copies SET keys = (SELECT count(*) FROM keyval_keys WHERE copy IN ($1, -$1))
            WHERE copy = $1";
        transaction.execute(count, &[(&row.get::<_, i64>(0), Type::INT8)])?;
    }
    Ok(())
}

/// Records a format, which makes older builds refuse the database. The number stays as it is while another mesh has copies,
/// because that mesh may still run such a build. Returns whether the database has the format now.
pub fn record_format(transaction: &Transaction<'_>, mesh: &str, format: u64) -> Result<bool, Fault> {
    let is_allowed = "SELECT has_table_privilege('keyval_format', 'UPDATE')
        AND NOT EXISTS (SELECT FROM keyval_copies WHERE mesh < $1 OR mesh > $1)";
    if read_format(transaction)? < format && transaction.query_one(is_allowed, &[(&mesh, Type::TEXT)])?.get(0) {
        transaction.run_script(&format!("UPDATE keyval_format SET format = {format} WHERE format < {format}"))?;
    }
    Ok(read_format(transaction)? >= format)
}
