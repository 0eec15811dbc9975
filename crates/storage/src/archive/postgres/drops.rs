//! Deletes the rows of dropped collections, and subtracts them from their copy's row count. See `rows` for the tags.

use std::collections::BTreeSet;

use keyval_messages::collections::Serial;
use tokio_postgres::types::Type;

use super::cleanup::MAX_ROWS;
use super::connection::Transaction;
use super::error::Fault;

/// Deletes up to `$4` rows whose keys are from `$2` up to `$3`. Returns the key at which to continue, if there may be more.
const DELETE_PAGE: &str = "WITH page AS (
        SELECT ctid, key FROM keyval_keys WHERE copy = -$1 AND key >= $2 AND key < $3 ORDER BY key LIMIT $4),
    deleted AS (DELETE FROM keyval_keys WHERE ctid = ANY(ARRAY(SELECT ctid FROM page))),
    counted AS (UPDATE keyval_copies SET keys = keys - (SELECT count(*) FROM page) WHERE copy = $1)
    SELECT key FROM page ORDER BY key OFFSET $4 - 1";

/// Deletes both rows of each element whose key is too long for the index.
const DELETE_LONG: &str = "WITH names AS (
        SELECT key FROM keyval_keys
        WHERE copy = -$1 AND key >= 'L' AND key < 'M' AND substring(value FOR 7) = ANY($2)),
    deleted AS (
        DELETE FROM keyval_keys WHERE copy = -$1
            AND key = ANY(ARRAY(SELECT key FROM names UNION ALL SELECT overlay(key PLACING 'E' FROM 1) FROM names))
        RETURNING 1)
    UPDATE keyval_copies SET keys = keys - (SELECT count(*) FROM deleted)
    WHERE copy = $1 AND EXISTS (SELECT FROM deleted)";

pub fn drop_collections(transaction: &Transaction<'_>, copy: i64, serials: &BTreeSet<Serial>) -> Result<(), Fault> {
    for serial in serials {
        let mut first = [0; size_of::<u64>()];
        first[0] = b'e';
        first[1..].copy_from_slice(serial);
        let end = (u64::from_be_bytes(first) + 1).to_be_bytes().to_vec();
        let mut next = Some(first.to_vec());
        while let Some(from) = next {
            let parameters = [
                (&copy as _, Type::INT8),
                (&from as _, Type::BYTEA),
                (&end as _, Type::BYTEA),
                (&MAX_ROWS as _, Type::INT8),
            ];
            next = transaction.query(DELETE_PAGE, &parameters)?.first().map(|row| row.get(0));
        }
    }
    let serials: Vec<&[u8]> = serials.iter().map(|serial| &serial[..]).collect();
    transaction.execute(DELETE_LONG, &[(&copy, Type::INT8), (&serials, Type::BYTEA_ARRAY)]).map(drop)
}
