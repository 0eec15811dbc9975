//! The connection that writes, and its statements.

use std::collections::{BTreeMap, BTreeSet};

use postgres::{Client, Statement};

use super::super::latest::{Latest, Newest};
use super::super::{ArchiveError, Record};
use super::{checksum, checksum_of_copy, signed, unsigned};
use crate::messages::archive::Archived;
use crate::types::{Epoch, NodeId, RangeId};

/// What makes the tables out of nothing, and then out of what an older version had. Each is applied once, in order.
const MIGRATIONS: &[&str] = &[include_str!("schema.sql"), include_str!("counted.sql")];

/// The form of the tables.
pub const FORMAT: u64 = MIGRATIONS.len() as u64;

const FIND: &str = "SELECT range, fence, epoch IS NOT NULL AND current FROM keyval_copies
    WHERE node = $1 AND range = ANY($2) FOR UPDATE";

const COPIES: &str = "INSERT INTO keyval_copies (node, mesh, range, fence, epoch, generation, applied_epoch, applied_sequence, whole,
        checksum, current, written)
    SELECT $1, $2, new.*, true, now()
    FROM unnest($3::int4[], $4::int8[], $5::int8[], $6::int8[], $7::int8[], $8::int8[], $9::bool[], $10::int8[]) AS new
    ON CONFLICT (node, range) DO UPDATE SET mesh = EXCLUDED.mesh, fence = EXCLUDED.fence, epoch = EXCLUDED.epoch,
        generation = EXCLUDED.generation, applied_epoch = EXCLUDED.applied_epoch, applied_sequence = EXCLUDED.applied_sequence,
        whole = EXCLUDED.whole, checksum = EXCLUDED.checksum, current = true, written = now()
    RETURNING range, copy";

const CLEAR: &str = "WITH gone AS (DELETE FROM keyval_keys WHERE copy = ANY($1))
    UPDATE keyval_copies SET keys = 0 WHERE copy = ANY($1)";

/// A row that was inserted has no `xmax`; one that was written over has that of this transaction, which locked it.
const PUT: &str = "WITH put AS (
        INSERT INTO keyval_keys (copy, key, value, expires, checksum)
        SELECT * FROM unnest($1::int8[], $2::bytea[], $3::bytea[], $4::int8[], $5::int8[])
        ON CONFLICT (copy, key) DO UPDATE SET value = EXCLUDED.value, expires = EXCLUDED.expires, checksum = EXCLUDED.checksum
        RETURNING copy, xmax = 0 AS is_new)
    UPDATE keyval_copies AS known SET keys = known.keys + new.keys
    FROM (SELECT copy, count(*) AS keys FROM put WHERE is_new GROUP BY copy) AS new WHERE known.copy = new.copy";

const DELETE: &str = "WITH deleted AS (
        DELETE FROM keyval_keys AS known USING unnest($1::int8[], $2::bytea[]) AS gone (copy, key)
        WHERE known.copy = gone.copy AND known.key = gone.key
        RETURNING known.copy)
    UPDATE keyval_copies AS known SET keys = known.keys - gone.keys
    FROM (SELECT copy, count(*) AS keys FROM deleted GROUP BY copy) AS gone WHERE known.copy = gone.copy";

/// What an earlier life still commits is waited for by this, and only a later statement sees it.
const UNCOUNTED: &str = "SELECT FROM keyval_copies WHERE node = $1 AND keys IS NULL FOR UPDATE";

/// Each node counts its own: an older version may go on writing those of others.
const COUNT: &str =
    "UPDATE keyval_copies AS known SET keys = (SELECT count(*) FROM keyval_keys WHERE copy = known.copy)
    WHERE node = $1 AND keys IS NULL";

/// The number is `NEVER`.
const EXPIRE: &str = "UPDATE keyval_keys AS known SET expires = new.expires, checksum = known.checksum
        # coalesce(known.expires, 6510615555426900570) # coalesce(new.expires, 6510615555426900570)
    FROM unnest($1::int8[], $2::bytea[], $3::int8[]) AS new (copy, key, expires)
    WHERE known.copy = new.copy AND known.key = new.key";

const FENCE: &str =
    "INSERT INTO keyval_copies AS known (node, mesh, range, fence, generation, applied_epoch, applied_sequence, whole,
        current, written)
    VALUES ($1, $2, $3, $4, 0, 0, 0, false, true, now())
    ON CONFLICT (node, range) DO UPDATE SET fence = greatest(known.fence, EXCLUDED.fence)";

/// Copies that have not changed for a day while another node wrote a newer one: whoever held them holds them no more.
const TIDY: &str = "WITH gone AS (
        DELETE FROM keyval_copies AS old USING keyval_copies AS new
        WHERE old.mesh = new.mesh AND old.range = new.range AND new.whole AND new.epoch IS NOT NULL
            AND (new.applied_epoch, new.applied_sequence) > (old.applied_epoch, old.applied_sequence)
            AND old.written < now() - interval '1 day'
        RETURNING old.copy)
    DELETE FROM keyval_keys USING gone WHERE keyval_keys.copy = gone.copy";

/// Why something was not done.
#[derive(Debug)]
pub enum Fault {
    /// It must not be done.
    Refused(ArchiveError),
    /// The tables have a form that is not known here.
    OtherFormat(u64),
    /// The server, or the way to it.
    Server(postgres::Error),
}

impl From<postgres::Error> for Fault {
    fn from(error: postgres::Error) -> Self {
        Self::Server(error)
    }
}

/// What an append says of one range, all its records together.
#[derive(Debug, Default)]
pub struct News {
    /// The first epoch that it speaks of, and the last.
    epochs: Option<(Epoch, Epoch)>,
    /// What the copy is from then on.
    pub copy: Option<Archived>,
    latest: Latest,
}

/// Sums up records, range by range.
///
/// # Errors
/// When an epoch is lower than one before it.
pub fn gather(records: &[Record]) -> Result<BTreeMap<RangeId, News>, ArchiveError> {
    let mut all = BTreeMap::<RangeId, News>::new();
    for Record { range, copy, changes } in records {
        let news = all.entry(*range).or_default();
        if let Some(Archived { epoch, .. }) = *copy {
            let (first, fence) = news.epochs.unwrap_or((epoch, epoch));
            if epoch < fence {
                return Err(ArchiveError::Fenced { range: *range, fence, epoch });
            }
            news.epochs = Some((first, epoch));
        }
        news.copy = *copy;
        changes.iter().for_each(|change| news.latest.hear(change));
        if copy.is_none() {
            news.latest = Latest { anew: true, ..Latest::default() };
        }
    }
    Ok(all)
}

/// A connection with all that it will be asked.
pub struct Writer {
    pub client: Client,
    node: i64,
    find: Statement,
    copies: Statement,
    clear: Statement,
    put: Statement,
    delete: Statement,
    expire: Statement,
}

impl Writer {
    /// Brings the tables into the form that is known here.
    pub fn new(mut client: Client, node: NodeId) -> Result<Self, Fault> {
        migrate(&mut client)?;
        let node = signed(node.0);
        let mut counting = client.transaction()?;
        counting.execute(UNCOUNTED, &[&node])?;
        counting.execute(COUNT, &[&node])?;
        counting.commit()?;
        let mut prepare = |text| client.prepare(text);
        let [find, copies, clear, put, delete, expire] =
            [prepare(FIND)?, prepare(COPIES)?, prepare(CLEAR)?, prepare(PUT)?, prepare(DELETE)?, prepare(EXPIRE)?];
        Ok(Self { client, node, find, copies, clear, put, delete, expire })
    }

    /// What this node has kept is another's from now on, whoever that may be.
    pub fn disown(&mut self) -> Result<(), Fault> {
        self.client.execute("UPDATE keyval_copies SET current = false WHERE node = $1", &[&self.node])?;
        Ok(())
    }

    /// Writes all of it or nothing. `known`: what the database had before. What changed in a copy is worth nothing without the rest.
    pub fn append(
        &mut self,
        mesh: &str,
        news: &BTreeMap<RangeId, News>,
        known: &BTreeSet<RangeId>,
    ) -> Result<(), Fault> {
        let mut writing = self.client.transaction()?;
        let ranges: Vec<i32> = news.keys().map(|range| i32::from(range.0)).collect();
        let held: BTreeMap<RangeId, (Epoch, bool)> = writing
            .query(&self.find, &[&self.node, &ranges])?
            .iter()
            .map(|row| (RangeId(row.get::<_, i32>(0) as u16), (Epoch(unsigned(row.get(1))), row.get(2))))
            .collect();
        let mut copies = Copies::default();
        for (range, news) in news {
            let (fence, is_there) = held.get(range).copied().unwrap_or_default();
            if let Some((epoch, _)) = news.epochs.filter(|(first, _)| *first < fence) {
                return Err(Fault::Refused(ArchiveError::Fenced { range: *range, fence, epoch }));
            }
            if !is_there && !news.latest.anew && known.contains(range) {
                let what = "its rows were deleted".into();
                return Err(Fault::Refused(ArchiveError::Damaged { range: *range, what }));
            }
            copies.push(*range, news.epochs.map_or(fence, |(_, last)| last), news.copy);
        }
        let Copies { ranges, fences, epochs, generations, applied, wholes, checksums } = &copies;
        let rows = writing.query(
            &self.copies,
            &[&self.node, &mesh, ranges, fences, epochs, generations, &applied.0, &applied.1, wholes, checksums],
        )?;
        let (mut cleared, mut keys) = (Vec::new(), Keys::default());
        for row in rows {
            let (range, copy) = (RangeId(row.get::<_, i32>(0) as u16), row.get::<_, i64>(1));
            let latest = &news[&range].latest;
            let is_anew = latest.anew || !held.get(&range).is_some_and(|(_, is_there)| *is_there);
            cleared.extend(is_anew.then_some(copy));
            keys.push_all(copy, latest, is_anew);
        }
        let Keys { put, gone, ends } = &keys;
        if !cleared.is_empty() {
            writing.execute(&self.clear, &[&cleared])?;
        }
        if !put.keys.is_empty() {
            writing.execute(&self.put, &[&put.copies, &put.keys, &put.values, &put.ends, &put.checksums])?;
        }
        if !gone.keys.is_empty() {
            writing.execute(&self.delete, &[&gone.copies, &gone.keys])?;
        }
        if !ends.keys.is_empty() {
            writing.execute(&self.expire, &[&ends.copies, &ends.keys, &ends.ends])?;
        }
        writing.commit()?;
        Ok(())
    }

    pub fn fence(&mut self, mesh: &str, range: RangeId, epoch: Epoch) -> Result<(), Fault> {
        self.client.execute(FENCE, &[&self.node, &mesh, &i32::from(range.0), &signed(epoch.0)])?;
        Ok(())
    }

    /// Deletes copies that nobody will ask for.
    pub fn tidy(&mut self) -> Result<(), Fault> {
        self.client.execute(TIDY, &[])?;
        Ok(())
    }
}

/// Rows of `keyval_copies`, column by column.
#[derive(Default)]
struct Copies {
    ranges: Vec<i32>,
    fences: Vec<i64>,
    epochs: Vec<Option<i64>>,
    generations: Vec<i64>,
    applied: (Vec<i64>, Vec<i64>),
    wholes: Vec<bool>,
    checksums: Vec<Option<i64>>,
}

impl Copies {
    fn push(&mut self, range: RangeId, fence: Epoch, copy: Option<Archived>) {
        let Archived { generation, applied, whole, .. } = copy.unwrap_or_default();
        self.ranges.push(i32::from(range.0));
        self.fences.push(signed(fence.0));
        self.epochs.push(copy.map(|copy| signed(copy.epoch.0)));
        self.generations.push(signed(generation.0));
        self.applied.0.push(signed(applied.epoch.0));
        self.applied.1.push(signed(applied.sequence.0));
        self.wholes.push(whole);
        self.checksums.push(copy.map(|copy| checksum_of_copy(range, copy)));
    }
}

/// Rows of `keyval_keys`, column by column, as far as a statement needs them.
#[derive(Default)]
struct Rows<'a> {
    copies: Vec<i64>,
    keys: Vec<&'a [u8]>,
    values: Vec<&'a [u8]>,
    ends: Vec<Option<i64>>,
    checksums: Vec<i64>,
}

/// What becomes of keys.
#[derive(Default)]
struct Keys<'a> {
    put: Rows<'a>,
    gone: Rows<'a>,
    ends: Rows<'a>,
}

impl<'a> Keys<'a> {
    /// `is_anew`: there is no key yet that could be deleted, or given another end.
    fn push_all(&mut self, copy: i64, latest: &'a Latest, is_anew: bool) {
        for (key, newest) in &latest.keys {
            let key = &key.bytes;
            let rows = match newest {
                Newest::Value(_, value) => {
                    let expires = value.expires_ms.map(signed);
                    self.put.values.push(&value.data);
                    self.put.ends.push(expires);
                    self.put.checksums.push(checksum(key, &value.data, expires));
                    &mut self.put
                }
                Newest::Gone | Newest::End(_) if is_anew => continue,
                Newest::Gone => &mut self.gone,
                Newest::End(end) => {
                    self.ends.ends.push(end.map(signed));
                    &mut self.ends
                }
            };
            rows.copies.push(copy);
            rows.keys.push(key);
        }
    }
}

/// One node at a time makes the tables, or brings them up to date.
fn migrate(client: &mut Client) -> Result<(), Fault> {
    let mut writing = client.transaction()?;
    writing.batch_execute(
        "SELECT pg_advisory_xact_lock(hashtext('keyval_format'));
         CREATE TABLE IF NOT EXISTS keyval_format (format int8 NOT NULL)",
    )?;
    let found = writing.query_opt("SELECT format FROM keyval_format", &[])?;
    let found = found.map_or(0, |row| unsigned(row.get(0)));
    if found > FORMAT {
        return Err(Fault::OtherFormat(found));
    }
    if found < FORMAT {
        for migration in &MIGRATIONS[found as usize..] {
            writing.batch_execute(migration)?;
        }
        writing.execute("DELETE FROM keyval_format", &[])?;
        writing.execute("INSERT INTO keyval_format VALUES ($1)", &[&signed(FORMAT)])?;
    }
    writing.commit()?;
    Ok(())
}
