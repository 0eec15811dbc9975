//! Deletes the rows of whole copies, in statements of bounded size.

use tokio_postgres::types::Type;

use super::connection::Transaction;
use super::error::Fault;

/// The most rows that one statement deletes.
pub const MAX_ROWS: i64 = 5_000;

/// Deletes the copies that have not changed for a day and of which another node has written a newer, complete one.
const DELETE_SUPERSEDED: &str = "DELETE FROM keyval_copies AS old USING keyval_copies AS new
    WHERE old.mesh = $1 AND new.mesh = $1 AND old.range = new.range AND new.whole AND new.epoch IS NOT NULL
        AND (new.applied_epoch, new.applied_sequence) > (old.applied_epoch, old.applied_sequence)
        AND old.written < now() - interval '1 day'";

/// Finds the copy ids that have key rows but no row in `keyval_copies`. The recursion takes one index probe for each id.
const FIND_ORPHANS: &str = "WITH RECURSIVE used (id) AS (
        SELECT min(copy) FROM keyval_keys
        UNION ALL SELECT (SELECT min(copy) FROM keyval_keys WHERE copy > id) FROM used WHERE id IS NOT NULL)
    SELECT id FROM used WHERE id IS NOT NULL AND NOT EXISTS (SELECT FROM keyval_copies WHERE copy = abs(id))";

const DELETE_SOME: &str =
    "DELETE FROM keyval_keys WHERE ctid = ANY(ARRAY(SELECT ctid FROM keyval_keys WHERE copy = ANY($1) LIMIT $2))";

/// Deletes up to `$3` rows of a copy, in key order. Returns the key at which to continue, if there may be more.
const DELETE_PAGE: &str =
    "WITH page AS (SELECT ctid, key FROM keyval_keys WHERE copy = $1 AND key >= $2 ORDER BY key LIMIT $3),
        deleted AS (DELETE FROM keyval_keys WHERE ctid = ANY(ARRAY(SELECT ctid FROM page)))
    SELECT key FROM page ORDER BY key OFFSET $3 - 1";

/// The deletion of all rows that have one value in the `copy` column.
pub struct Sweep {
    copy: i64,
    from: Vec<u8>,
}

impl Sweep {
    fn new(copy: i64) -> Self {
        Self { copy, from: Vec::new() }
    }

    /// Deletes the next rows, and returns what remains to be done.
    pub fn step(&self, transaction: &Transaction<'_>) -> Result<Option<Self>, Fault> {
        let parameters = [(&self.copy as _, Type::INT8), (&self.from as _, Type::BYTEA), (&MAX_ROWS as _, Type::INT8)];
        Ok(transaction.query(DELETE_PAGE, &parameters)?.first().map(|row| Self { copy: self.copy, from: row.get(0) }))
    }
}

/// Deletes all rows that have one of these values in the `copy` column.
pub fn delete_rows(transaction: &Transaction<'_>, copies: &[i64]) -> Result<(), Fault> {
    // Usually one `DELETE_SOME` is enough. Repeating it would rescan the deleted rows each time, so the rest is deleted in key
    // order.
    if copies.is_empty()
        || transaction.execute(DELETE_SOME, &[(&copies, Type::INT8_ARRAY), (&MAX_ROWS, Type::INT8)])? < MAX_ROWS as u64
    {
        return Ok(());
    }
    for copy in copies {
        let mut sweep = Sweep::new(*copy);
        while let Some(rest) = sweep.step(transaction)? {
            sweep = rest;
        }
    }
    Ok(())
}

/// Deletes the superseded copies of a mesh. Returns the pending deletions of all key rows whose copy is gone, in any mesh.
pub fn start(transaction: &Transaction<'_>, mesh: &str) -> Result<Vec<Sweep>, Fault> {
    transaction.execute(DELETE_SUPERSEDED, &[(&mesh, Type::TEXT)])?;
    Ok(transaction.query(FIND_ORPHANS, &[])?.iter().map(|row| Sweep::new(row.get(0))).collect())
}
