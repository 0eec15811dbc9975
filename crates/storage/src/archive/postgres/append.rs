//! Writes one append: a single transaction of statements of bounded size, however many ranges and keys it has.

use std::collections::{BTreeMap, BTreeSet};

use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::{Change, RecordKind};
use keyval_messages::collections::has_expiries;
use keyval_types::{Epoch, RangeId};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::connection::Transaction;
use super::copies::{self, COLUMNS, Expected};
use super::drops::drop_collections;
use super::error::Fault;
use super::rows::{Destination, NO_EXPIRY, Row, RowChanges, may_fit_index};
use super::{cleanup, schema};
use crate::archive::ArchiveError;
use crate::archive::latest::{Latest, NetEffect, RecordKey};

/// The limits of one statement. A larger row gets a statement of its own.
const MAX_STATEMENT_ROWS: usize = 2_000;
const MAX_STATEMENT_BYTES: usize = 4 << 20;

const UPSERT_COPIES: &str = "INSERT INTO keyval_copies (node, mesh, range, fence, epoch, generation, applied_epoch,
        applied_sequence, whole, checksum, current, written)
    SELECT $1, $2, new.*, true, now() FROM unnest($3, $4, $5, $6, $7, $8, $9, $10) AS new
    ON CONFLICT (node, range) DO UPDATE SET mesh = EXCLUDED.mesh, fence = EXCLUDED.fence, epoch = EXCLUDED.epoch,
        generation = EXCLUDED.generation, applied_epoch = EXCLUDED.applied_epoch, applied_sequence = EXCLUDED.applied_sequence,
        whole = EXCLUDED.whole, checksum = EXCLUDED.checksum, current = true, written = now()
    RETURNING copy, EXISTS (SELECT FROM keyval_keys WHERE copy = -keyval_copies.copy) AS has_extended_rows";

/// Upserts rows, and adds the new ones to their copy's row count. `xmax` is 0 only for a row that was inserted, not overwritten.
const PUT: &str = "WITH put AS (
        INSERT INTO keyval_keys (copy, key, value, expires, checksum) SELECT * FROM unnest($1, $2, $3, $4, $5)
        ON CONFLICT (copy, key) DO UPDATE SET value = EXCLUDED.value, expires = EXCLUDED.expires, checksum = EXCLUDED.checksum
        RETURNING abs(copy) AS copy, xmax = 0 AS is_new)
    UPDATE keyval_copies AS stored SET keys = stored.keys + new.keys
    FROM (SELECT copy, count(*) AS keys FROM put WHERE is_new GROUP BY copy) AS new WHERE stored.copy = new.copy";

const DELETE: &str = "WITH deleted AS (
        DELETE FROM keyval_keys AS stored USING unnest($1, $2) AS gone (copy, key)
        WHERE stored.copy = gone.copy AND stored.key = gone.key
        RETURNING abs(stored.copy) AS copy)
    UPDATE keyval_copies AS stored SET keys = stored.keys - gone.keys
    FROM (SELECT copy, count(*) AS keys FROM deleted GROUP BY copy) AS gone WHERE stored.copy = gone.copy";

const EXPIRE: &str = "UPDATE keyval_keys AS stored
    SET expires = new.expires, checksum = stored.checksum # coalesce(stored.expires, $4) # coalesce(new.expires, $4)
    FROM unnest($1, $2, $3) AS new (copy, key, expires) WHERE stored.copy = new.copy AND stored.key = new.key";

/// The records of an append, by range.
pub struct RecordsByRange<'a>(BTreeMap<RangeId, Update<'a>>);

/// The records of one range.
#[derive(Default)]
struct Update<'a> {
    records: Vec<&'a Record>,
    /// The epochs of the first and the last of these records.
    epochs: Option<(Epoch, Epoch)>,
}

/// How the copy of a range is to be written.
struct Plan {
    fence: Epoch,
    copy: Option<ArchivedCopy>,
    /// The net changes to write. If `changes.reset` is set, the copy's stored rows are deleted first.
    changes: Latest,
}

impl Update<'_> {
    /// Whether a record drops or clears the copy, so that the result does not depend on the stored rows.
    fn replaces_copy(&self) -> bool {
        let clears = |record: &Record| record.changes.iter().next() == Some(Change::Clear);
        self.records.iter().any(|record| record.copy.is_none() || clears(record))
    }

    fn plan(&self, stored_fence: Epoch, is_stored: bool) -> Plan {
        let fence = self.epochs.map_or(stored_fence, |(_, last)| last);
        let records = self.records.iter();
        let all = records.flat_map(|it| it.changes.iter().chain(it.copy.is_none().then_some(Change::Clear)));
        let mut changes = Latest::of(all.collect());
        changes.reset |= !is_stored;
        Plan { fence, copy: self.records.last().and_then(|record| record.copy), changes }
    }
}

impl<'a> RecordsByRange<'a> {
    /// Groups the records by range. Fails if the epochs of a range decrease.
    pub fn new(records: &'a [Record]) -> Result<Self, ArchiveError> {
        let mut updates = BTreeMap::<RangeId, Update<'_>>::new();
        for record in records {
            let update = updates.entry(record.range).or_default();
            if let Some(ArchivedCopy { epoch, .. }) = record.copy {
                let (first, fence) = update.epochs.unwrap_or((epoch, epoch));
                if epoch < fence {
                    return Err(ArchiveError::Fenced { range: record.range, fence, epoch });
                }
                update.epochs = Some((first, epoch));
            }
            update.records.push(record);
        }
        Ok(Self(updates))
    }

    pub fn ranges(&self) -> impl Iterator<Item = RangeId> {
        self.0.keys().copied()
    }
}

/// An append in progress.
pub struct Append<'a> {
    pub transaction: &'a Transaction<'a>,
    pub node: i64,
    pub mesh: &'a str,
    pub expected: &'a mut Expected,
    /// Whether this node's copies have format 3.
    pub is_migrated: &'a mut bool,
    /// Whether the database has format 4. None until this connection has tried to record that.
    pub has_newest_format: &'a mut Option<bool>,
    /// Whether all nodes of the mesh know [`Row::format_notice`].
    pub may_mark: bool,
}

impl Append<'_> {
    pub fn write(mut self, batch: &RecordsByRange<'_>) -> Result<(), Fault> {
        let plans = self.lock_and_check(batch)?;
        // Collections need format 3. A write of one proves that the mesh has committed feature level 3, even if this node has not
        // learnt that yet.
        if !*self.is_migrated && plans.values().any(|plan| has_collections(&plan.changes)) {
            schema::migrate(self.transaction, self.node, self.mesh)?;
            *self.is_migrated = true;
        }
        if self.has_newest_format.is_none() && plans.values().any(|plan| has_packed_expiries(&plan.changes)) {
            *self.has_newest_format = Some(schema::record_format(self.transaction, self.mesh, schema::FORMAT)?);
        }
        let destinations = self.write_copies(&plans)?;
        let cleared = destinations.iter().filter(|(_, changes)| changes.reset);
        self.clear(&cleared.map(|(to, _)| to.copy).collect::<Vec<_>>())?;
        let mut rows = RowChanges::default();
        for (to, changes) in destinations {
            if to.has_extended_rows && !changes.dropped.is_empty() {
                drop_collections(self.transaction, to.copy, &changes.dropped)?;
            }
            if self.may_mark && *self.has_newest_format == Some(false) && has_packed_expiries(changes) {
                rows.puts.push(Row::format_notice(to.copy));
            }
            for (key, effect) in &changes.keys {
                if !*self.is_migrated && self.try_plain_row(to, key, effect)? {
                    rows.add_extended(to, key, &NetEffect::Deleted);
                } else {
                    rows.add(to, key, effect);
                }
                if rows.len() >= MAX_STATEMENT_ROWS {
                    self.write_rows(&std::mem::take(&mut rows))?;
                }
            }
        }
        self.write_rows(&rows)
    }

    /// Locks the rows of the batch's copies. Refuses a batch with an outdated epoch, or one that changes a copy which is not as
    /// this node last wrote it.
    fn lock_and_check(&mut self, batch: &RecordsByRange<'_>) -> Result<BTreeMap<RangeId, Plan>, Fault> {
        let query = format!(
            "SELECT {COLUMNS}, fence, current FROM keyval_copies WHERE node = $1 AND range = ANY($2) FOR UPDATE"
        );
        let ranges: Vec<i32> = batch.ranges().map(|range| range.0.into()).collect();
        let rows = self.transaction.query(&query, &[(&self.node, Type::INT8), (&ranges, Type::INT4_ARRAY)])?;
        let rows: BTreeMap<RangeId, _> = rows.iter().map(|row| (copies::range(row), row)).collect();
        let mut checked = Vec::new();
        for (&range, update) in &batch.0 {
            let row = rows.get(&range);
            let fence = Epoch(row.map_or(0, |row| row.get::<_, i64>("fence").cast_unsigned()));
            let found = row.filter(|row| row.get("current")).and_then(|row| copies::version(row));
            let matches = self.expected.matches(range, found);
            if let Some((epoch, _)) = update.epochs.filter(|(first, _)| *first < fence) {
                return Err(Fault::Refused(ArchiveError::Fenced { range, fence, epoch }));
            }
            if matches == Some(false) && !update.replaces_copy() {
                let what = "the database no longer has what this node last wrote".into();
                return Err(Fault::Refused(ArchiveError::Damaged { range, what }));
            }
            checked.push((range, update, fence, matches == Some(true)));
        }
        Ok(checked
            .into_iter()
            .map(|(range, update, fence, is_stored)| (range, update.plan(fence, is_stored)))
            .collect())
    }

    fn write_copies<'p>(
        &mut self,
        plans: &'p BTreeMap<RangeId, Plan>,
    ) -> Result<Vec<(Destination, &'p Latest)>, Fault> {
        let numbers = |field: fn(ArchivedCopy) -> u64| -> Vec<i64> {
            plans.values().map(|plan| field(plan.copy.unwrap_or_default()).cast_signed()).collect()
        };
        let ranges: Vec<i32> = plans.keys().map(|range| range.0.into()).collect();
        let fences: Vec<i64> = plans.values().map(|plan| plan.fence.0.cast_signed()).collect();
        let epochs: Vec<_> = plans.values().map(|plan| plan.copy.map(|copy| copy.epoch.0.cast_signed())).collect();
        let wholes: Vec<bool> = plans.values().map(|plan| plan.copy.is_some_and(|copy| copy.whole)).collect();
        let checksums: Vec<_> =
            plans.iter().map(|(range, plan)| plan.copy.map(|copy| copies::checksum(*range, copy))).collect();
        let rows = self.transaction.query(
            &format!("{UPSERT_COPIES}, {COLUMNS}"),
            &[
                (&self.node, Type::INT8),
                (&self.mesh, Type::TEXT),
                (&ranges, Type::INT4_ARRAY),
                (&fences, Type::INT8_ARRAY),
                (&epochs, Type::INT8_ARRAY),
                (&numbers(|copy| copy.generation.0), Type::INT8_ARRAY),
                (&numbers(|copy| copy.applied.epoch.0), Type::INT8_ARRAY),
                (&numbers(|copy| copy.applied.sequence.0), Type::INT8_ARRAY),
                (&wholes, Type::BOOL_ARRAY),
                (&checksums, Type::INT8_ARRAY),
            ],
        )?;
        let destination = |row: &tokio_postgres::Row| {
            let changes = &plans[&copies::range(row)].changes;
            self.expected.prepare(copies::range(row), copies::version(row));
            let has_extended_rows = !changes.reset && row.get("has_extended_rows");
            (Destination { copy: row.get("copy"), has_plain_rows: !changes.reset, has_extended_rows }, changes)
        };
        Ok(rows.iter().map(destination).collect())
    }

    fn clear(&self, copies: &[i64]) -> Result<(), Fault> {
        if copies.is_empty() {
            return Ok(());
        }
        cleanup::delete_rows(self.transaction, &copies.iter().flat_map(|copy| [*copy, -copy]).collect::<Vec<_>>())?;
        let reset = "UPDATE keyval_copies SET keys = 0 WHERE copy = ANY($1)";
        self.transaction.execute(reset, &[(&copies, Type::INT8_ARRAY)]).map(drop)
    }

    /// Tries to write a string with a long key as an ordinary (format 2) row, which older nodes can read. Returns false if the key
    /// does not fit the index.
    fn try_plain_row(&self, to: Destination, key: &RecordKey, effect: &NetEffect) -> Result<bool, Fault> {
        let (NetEffect::Value(_, value), true) = (effect, may_fit_index(&key.bytes)) else { return Ok(false) };
        self.transaction.run_script("SAVEPOINT long_key")?;
        match self.put(&[Row::new(to.copy, key.bytes.clone(), value)]) {
            Ok(()) => self.transaction.run_script("RELEASE long_key").map(|()| true),
            Err(fault) if fault.has_code(&SqlState::PROGRAM_LIMIT_EXCEEDED) => {
                self.transaction.run_script("ROLLBACK TO long_key; RELEASE long_key").map(|()| false)
            }
            Err(fault) => Err(fault),
        }
    }

    fn write_rows(&self, RowChanges { puts, deletes, expiries }: &RowChanges) -> Result<(), Fault> {
        if !*self.is_migrated {
            let extended: BTreeSet<i64> = puts.iter().filter(|row| row.copy < 0).map(|row| -row.copy).collect();
            extended.into_iter().try_for_each(|copy| schema::mark_uncounted(self.transaction, copy))?;
        }
        statements(puts).try_for_each(|rows| self.put(rows))?;
        for rows in statements(deletes) {
            let (copies, keys, _) = columns(rows);
            self.transaction.execute(DELETE, &[(&copies, Type::INT8_ARRAY), (&keys, Type::BYTEA_ARRAY)])?;
        }
        for rows in statements(expiries) {
            let (copies, keys, expiries) = columns(rows);
            self.transaction.execute(
                EXPIRE,
                &[
                    (&copies, Type::INT8_ARRAY),
                    (&keys, Type::BYTEA_ARRAY),
                    (&expiries, Type::INT8_ARRAY),
                    (&NO_EXPIRY, Type::INT8),
                ],
            )?;
        }
        Ok(())
    }

    fn put(&self, rows: &[Row]) -> Result<(), Fault> {
        let (copies, keys, expiries) = columns(rows);
        let (values, checksums): (Vec<&[u8]>, Vec<i64>) = rows.iter().map(|row| (&*row.value, row.checksum())).unzip();
        let parameters = [
            (&copies as _, Type::INT8_ARRAY),
            (&keys as _, Type::BYTEA_ARRAY),
            (&values as _, Type::BYTEA_ARRAY),
            (&expiries as _, Type::INT8_ARRAY),
            (&checksums as _, Type::INT8_ARRAY),
        ];
        self.transaction.execute(PUT, &parameters).map(drop)
    }
}

fn has_collections(changes: &Latest) -> bool {
    changes.keys.values().any(|effect| matches!(effect, NetEffect::Value(kind, _) if *kind != RecordKind::String))
}

fn has_packed_expiries(changes: &Latest) -> bool {
    let mut effects = changes.keys.values();
    effects.any(|effect| matches!(effect, NetEffect::Value(RecordKind::Collection, value) if has_expiries(&value.data)))
}

fn columns(rows: &[Row]) -> (Vec<i64>, Vec<&[u8]>, Vec<Option<i64>>) {
    rows.iter().map(|row| (row.copy, &*row.key, row.expires)).collect()
}

/// Splits rows into groups of at most `MAX_STATEMENT_BYTES`, one for each SQL statement.
fn statements(mut rows: &[Row]) -> impl Iterator<Item = &[Row]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = rows.iter().take_while(|row| {
            bytes += row.key.len() + row.value.len();
            bytes <= MAX_STATEMENT_BYTES
        });
        rows.split_off(..fitting.count().max(1))
    })
}
