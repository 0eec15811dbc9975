//! Reads copies and verifies them.

use std::sync::Mutex;
use std::time::SystemTime;

use bytes::Bytes;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::chain::Change;
use keyval_types::{MeshId, RangeId, Stamp};
use tokio_postgres::types::Type;

use super::connection::{Access, Connection, Deadline, Parameters, Transaction};
use super::copies::{self, COLUMNS};
use super::endpoint::Endpoint;
use super::error::Fault;
use super::lock;
use super::rows::{Decoder, Row};
use super::schema::HAS_MARKER;
use crate::archive::ArchiveError;

const FETCH: &str = "FETCH 512 FROM copy_rows";

const MESHES: &str = "SELECT mesh, max(range), max(written), coalesce(sum(keys) FILTER (WHERE is_newest), 0)::int8,
        bool_or(is_newest AND keys IS DISTINCT FROM 0)
    FROM (SELECT mesh, range, written, keys, whole AND 1 = row_number() OVER (
            PARTITION BY mesh, range ORDER BY whole DESC, applied_epoch DESC, applied_sequence DESC) AS is_newest
        FROM keyval_copies WHERE mesh <> $1) AS copies
    GROUP BY mesh ORDER BY max(written) DESC";

/// A mesh that has copies in the database.
#[derive(Clone, Copy, Debug)]
pub struct StoredMesh {
    /// The mesh's id.
    pub id: MeshId,
    /// One more than the highest range that has a copy. Ranges of pinned databases are included.
    pub ranges: usize,
    /// When any of its copies was last written.
    pub last_write: SystemTime,
    /// The number of rows in the newest copy of each range, summed. Copies without a stored row count are left out.
    pub rows: u64,
    /// Whether the newest copy of some range has keys, or may have some because its row count is not stored.
    pub has_keys: bool,
}

/// Which copies of a range to consider.
#[derive(Clone, Copy)]
pub enum Selection<'a> {
    OfNode(i64),
    /// The complete copies of a mesh, newest first. With `after`, only those whose last write is later than that.
    OfMesh {
        mesh: &'a str,
        after: Option<Stamp>,
    },
}

/// A copy that was read.
pub struct Loaded {
    pub copy: ArchivedCopy,
    /// What is wrong with a newer copy, if one was skipped.
    pub skipped: Option<String>,
}

/// Read connections. They are reused, because a login costs the server more than reading a small range.
#[derive(Default)]
pub struct Readers {
    idle: Mutex<Vec<Connection>>,
    deadline: Deadline,
}

impl Readers {
    /// Runs `work` in a read-only transaction, on an idle connection or a new one.
    pub fn snapshot<T>(
        &self,
        endpoint: &Endpoint,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, Fault>,
    ) -> Result<T, ArchiveError> {
        let result = self.deadline.attempt(|limit| {
            let idle = lock(&self.idle).pop();
            let mut connection = idle.map_or_else(|| endpoint.connect(), Ok)?;
            let result = connection.transaction(Access::Read, limit, work);
            if result.as_ref().is_err_and(Fault::breaks_connection) {
                // The other idle connections lead to the same server, so they are probably broken too.
                self.close();
            } else {
                lock(&self.idle).push(connection);
            }
            result
        });
        result.map_err(|fault| fault.at(endpoint.place()))
    }

    pub fn close(&self) {
        let idle = std::mem::take(&mut *lock(&self.idle));
        drop(idle);
    }
}

/// All meshes except the one whose id is `except`, the most recently written first.
pub fn meshes(transaction: &Transaction<'_>, except: &str) -> Result<Vec<StoredMesh>, Fault> {
    let mesh = |row: &tokio_postgres::Row| {
        Some(StoredMesh {
            id: MeshId(u128::from_str_radix(row.get(0), 16).ok()?),
            ranges: usize::from(row.get::<_, i32>(1) as u16) + 1,
            last_write: row.get(2),
            rows: row.get::<_, i64>(3).cast_unsigned(),
            has_keys: row.get(4),
        })
    };
    Ok(transaction.query(MESHES, &[(&except, Type::TEXT)])?.iter().filter_map(mesh).collect())
}

/// Passes the first intact copy of the selection to `each`. If a copy turns out to be damaged, a [`Change::Clear`] undoes its
/// records.
pub fn read(
    transaction: &Transaction<'_>,
    range: RangeId,
    selection: Selection<'_>,
    each: &mut dyn FnMut(Vec<Change>),
) -> Result<Loaded, Fault> {
    let mut first_damage: Option<(Stamp, String)> = None;
    for row in select(transaction, range, selection)? {
        let Some(copy) = copies::version(&row).map(|version| version.copy) else { continue };
        if row.get::<_, Option<i64>>("checksum").is_some_and(|checksum| checksum != copies::checksum(range, copy)) {
            first_damage.get_or_insert((copy.applied, "its metadata does not match its checksum".into()));
            continue;
        }
        let Err(damage) = read_rows(transaction, &row, each)? else {
            let skipped = first_damage.filter(|(applied, _)| *applied > copy.applied).map(|(_, what)| what);
            return Ok(Loaded { copy, skipped });
        };
        first_damage.get_or_insert((copy.applied, damage));
        each(vec![Change::Clear]);
    }
    Err(Fault::Refused(match first_damage {
        Some((_, what)) => ArchiveError::Damaged { range, what },
        None => ArchiveError::Missing(range),
    }))
}

fn select(
    transaction: &Transaction<'_>,
    range: RangeId,
    selection: Selection<'_>,
) -> Result<Vec<tokio_postgres::Row>, Fault> {
    let range = i32::from(range.0);
    let query = |condition: &str, parameters: &Parameters<'_>| {
        let query = format!(
            "SELECT {COLUMNS}, copy, keys, checksum, {HAS_MARKER} AS has_marker FROM keyval_copies
             WHERE range = $1 AND {condition} ORDER BY applied_epoch DESC, applied_sequence DESC, copy"
        );
        transaction.query(&query, &[&[(&range as _, Type::INT4)], parameters].concat())
    };
    match selection {
        Selection::OfNode(node) => query("node = $2 AND current", &[(&node, Type::INT8)]),
        Selection::OfMesh { mesh, after } => query(
            "mesh = $2 AND whole AND ($3 IS NULL OR (applied_epoch, applied_sequence) > ($3, $4))",
            &[
                (&mesh, Type::TEXT),
                (&after.map(|stamp| stamp.epoch.0.cast_signed()), Type::INT8),
                (&after.map(|stamp| stamp.sequence.0.cast_signed()), Type::INT8),
            ],
        ),
    }
}

/// Passes the records of one copy to `each`. The inner error says how the copy is damaged.
fn read_rows(
    transaction: &Transaction<'_>,
    copy: &tokio_postgres::Row,
    each: &mut dyn FnMut(Vec<Change>),
) -> Result<Result<(), String>, Fault> {
    let (id, written): (i64, Option<i64>) = (copy.get("copy"), copy.get("keys"));
    // Rows with the negated id are those of format 3. They are outdated if the copy has both a marker row and a row count (see
    // `schema`).
    let condition = match (copy.get("has_marker"), written) {
        (false, _) => format!("copy IN ({id}, -{id})"),
        (true, None) => format!("copy = {id} OR copy = -{id} AND key <> ''"),
        (true, Some(_)) => format!("copy = {id}"),
    };
    transaction.run_script(&format!(
        "DECLARE copy_rows NO SCROLL CURSOR FOR SELECT copy, key, value, expires, checksum FROM keyval_keys WHERE {condition}"
    ))?;
    let (mut decoder, mut found) = (Decoder::default(), 0);
    let result = loop {
        let rows = transaction.query(FETCH, &[])?;
        found += rows.len() as i64;
        if rows.is_empty() {
            break match written {
                Some(written) if written != found => Err(format!("it has {found} keys, but {written} were written")),
                _ => decoder.finish().map_err(str::to_owned),
            };
        }
        match rows.into_iter().filter_map(|row| decode(&mut decoder, &row).transpose()).collect() {
            Ok(changes) => each(changes),
            Err(damage) => break Err(damage.to_owned()),
        }
    };
    transaction.run_script("CLOSE copy_rows")?;
    Ok(result)
}

fn decode(decoder: &mut Decoder, row: &tokio_postgres::Row) -> Result<Option<Change>, &'static str> {
    let bytes = |column: usize| Bytes::copy_from_slice(row.get(column));
    decoder.decode(Row { copy: row.get(0), key: bytes(1), value: bytes(2), expires: row.get(3) }, row.get(4))
}
