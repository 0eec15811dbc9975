//! An open embedded archive: appends, recovery and compaction steps. One thread uses it at a time.
//!
//! The in-memory catalog changes only after the disk has. So a failure needs no rollback: the archive is reopened, and replays the
//! append headers and the write-ahead log.

use bytes::Bytes;
use keyval_messages::archive::Record;
use keyval_messages::changes::ChangeSegment;
use keyval_types::{Epoch, RangeId};
use rand::RngCore;
use rand::rngs::OsRng;
use redb::{Database, ReadableDatabase, ReadableTable, Table, WriteTransaction};

use super::super::ArchiveError;
use super::super::piece::{self, SegmentWriter};
use super::Sizes;
use super::annex::{self, Annex};
use super::catalog::{
    BASE_PIECE_MASK, Base, Catalog, RangeState, RangeUpdate, Ranges, Waste, append_of, bases, first_segment, segments,
};
use super::compaction::Compaction;
use super::reclaim::Reclaim;
use super::store::{self, BASES, ENTRIES, Fault, Files, LOG, META, NEWEST_FORMAT, Readers, Snapshot, WalFile};
use super::wal::{Wal, WalEntry};
use super::wal_buffer::{self, Fences, Fragment, RecordHeader, WalBuffer};

/// The pseudo range id in the checksum of an append's header.
const HEADER_RANGE: RangeId = RangeId(u16::MAX);

/// The largest segment buffer that is kept for reuse.
const MAX_SPARE_BYTES: usize = 4 << 20;

/// While clients are busy, obsolete appends are deleted only once there are this many, to save transactions.
const MIN_APPENDS_TO_DELETE: usize = 8;

/// Caps the estimate of `step_bytes`. A compaction step reads one value and writes it again, and a value is at most 512 MiB.
const MAX_STEP_BYTES: u64 = 1 << 30;

/// The archive's open files and the in-memory state that describes them.
#[derive(Debug)]
pub struct OpenArchive {
    store: Database,
    sizes: Sizes,
    catalog: Catalog,
    /// The number of the next append.
    next: u64,
    /// The compaction that the last step left unfinished.
    compaction: Option<Compaction>,
    /// The first redb key that the unfinished compaction has written, so that its output can be deleted if it is abandoned.
    unfinished: Option<u64>,
    /// The checksum over the keys that redb must contain, as stored in [`META`]. See [`store::entry_key_sum`].
    key_sum: u64,
    wal: Option<Wal>,
    /// The records in the write-ahead log that redb does not have yet.
    wal_buffer: WalBuffer,
    annex: Annex,
    readers: Readers,
    /// A reusable buffer for the next write to the annex (the value log).
    spare: Vec<u8>,
    /// Whether no urgent compaction work remained after the last step, and nothing has been stored since.
    is_caught_up: bool,
    /// Whether the disk may be full: the archive was just opened, as it is after each failure, or a write to the annex failed.
    may_be_full: bool,
    /// The format with which the store is marked.
    format: u64,
    reclaim: Reclaim,
}

impl OpenArchive {
    /// Rebuilds the catalog and replays the write-ahead log, without reading the ranges' data.
    pub fn new(Files { store, wal, annex }: Files, readers: Readers, sizes: Sizes) -> Result<Self, Fault> {
        let format = store.begin_read()?.open_table(META)?.get("format")?.map(|format| format.value());
        let mut opened = Self {
            store,
            sizes,
            catalog: Catalog::default(),
            next: 1,
            compaction: None,
            unfinished: None,
            key_sum: 0,
            wal: None,
            wal_buffer: WalBuffer::default(),
            annex: Annex::new(annex),
            readers,
            spare: Vec::new(),
            is_caught_up: false,
            may_be_full: true,
            format: format.unwrap_or_default(),
            reclaim: Reclaim::default(),
        };
        let damaged = opened.read_entries()?;
        opened.replay_log()?;
        let key_sum = opened.store.begin_read()?.open_table(META)?.get("there")?.map(|key_sum| key_sum.value());
        if key_sum.is_some_and(|key_sum| key_sum != opened.key_sum) {
            return Err(corrupt("a stored entry is missing"));
        }
        if !opened.annex.is_complete().map_err(redb::Error::Io)? {
            return Err(corrupt("its archive.annex file is missing or truncated"));
        }
        for (range, what) in damaged {
            // Set after the replay: a replayed reset may predate the corrupt row, so it must not clear the damage.
            opened.catalog.ranges.entry(range).damage = Some(what);
        }
        if let Some(wal) = wal {
            opened.replay_wal(wal)?;
        }
        Ok(opened)
    }

    /// The state of each range, excluding records that are only in the write-ahead log.
    pub fn ranges(&self) -> &Ranges {
        &self.catalog.ranges
    }

    /// How many bytes of changes have not been compacted yet, including those in the write-ahead log.
    pub fn uncompacted_bytes(&self) -> u64 {
        self.catalog.ranges.values().map(|stored| stored.tail_bytes).sum::<u64>() + self.wal_buffer.bytes() as u64
    }

    /// A snapshot of the store, for reading.
    pub fn snapshot(&self) -> Result<Snapshot, Fault> {
        Snapshot::new(&self.store, self.annex.file(), &self.readers)
    }

    /// Commits the contents of the write-ahead log to redb, followed by `records`, which must have been validated. After a failure
    /// the archive is reopened, which reads the log again.
    fn put(&mut self, records: &[Record]) -> Result<(), Fault> {
        let mut wal_buffer = std::mem::take(&mut self.wal_buffer);
        let mut fragments: Vec<Fragment<'_>> =
            wal_buffer.fragments().chain(records.iter().flat_map(wal_buffer::fragments)).collect();
        if !fragments.is_sorted_by_key(|(header, _)| header.range) {
            fragments.sort_by_cached_key(|(header, _)| header.range);
        }
        let mut segments = SegmentWriter::new(first_segment(self.next) + 2, self.sizes.segment);
        let updates = self.write_to_annex(&fragments).unwrap_or_else(|| self.write_all(&fragments, &mut segments));
        self.log(updates, segments.take_full())?;
        wal_buffer.clear();
        self.wal_buffer = wal_buffer;
        Ok(())
    }

    /// Writes the changes durably to the annex (the value log). `None` if they should go to redb instead: they are small, a
    /// snapshot is open, or the write failed. redb may still have free pages on a full disk.
    fn write_to_annex(&mut self, fragments: &[Fragment<'_>]) -> Option<Vec<RangeUpdate>> {
        let most = fragments.iter().map(|(_, encoded)| piece::CHECKSUM + encoded.max_encoded_len()).sum();
        if most <= self.sizes.annex || self.readers.any() {
            return None;
        }
        let number = self.annex.find_room(self.next, most)?;
        self.spare.clear();
        self.spare.reserve(most + annex::BLOCK as usize);
        let mut segments = SegmentWriter::one(number, self.sizes.piece, std::mem::take(&mut self.spare));
        let updates = self.write_all(fragments, &mut segments);
        let (_, mut encoded) = segments.take_full().pop()?;
        if self.annex.write(number, &mut encoded).is_err() {
            self.may_be_full = true;
            // A disk error is reported only if the write to redb fails too.
            let _ = self.annex.truncate();
            return None;
        }
        if encoded.capacity() <= MAX_SPARE_BYTES {
            self.spare = encoded;
        }
        Some(updates)
    }

    /// Refuses further records of the range with a lower epoch.
    pub fn fence(&mut self, range: RangeId, epoch: Epoch) -> Result<(), Fault> {
        self.checkpoint()?;
        let stored = self.catalog.ranges.get(range);
        if stored.is_some_and(|stored| epoch <= stored.fence) {
            return Ok(());
        }
        let (reset, copy) = (stored.is_none_or(RangeState::is_absent), stored.and_then(|stored| stored.copy));
        self.log(vec![RangeUpdate { range, reset, fence: epoch, copy, pieces: piece::Locations::new() }], Vec::new())
    }

    /// Packs the changes into log segments, skipping those that a later reset discards, and returns the append's header.
    /// `fragments` must be sorted by range.
    fn write_all(&self, fragments: &[Fragment<'_>], segments: &mut SegmentWriter) -> Vec<RangeUpdate> {
        let ranges = fragments.chunk_by(|(one, _), (next, _)| one.range == next.range);
        let mut updates = Vec::with_capacity(ranges.clone().count());
        updates.extend(ranges.map(|fragments| self.write(fragments, segments)));
        segments.close();
        updates
    }

    /// Like [`Self::write_all`], for the fragments of one range.
    fn write(&self, fragments: &[Fragment<'_>], segments: &mut SegmentWriter) -> RangeUpdate {
        let RecordHeader { range, copy, .. } = fragments[fragments.len() - 1].0;
        let stored = self.catalog.ranges.get(range);
        let newest = fragments.iter().rev().find_map(|(header, _)| header.copy);
        let fence = newest.map(|copy| copy.epoch).or(stored.map(|stored| stored.fence)).unwrap_or_default();
        let last_reset = fragments.iter().rposition(|(header, _)| header.resets);
        segments.switch_range(range);
        fragments[last_reset.unwrap_or(0)..].iter().for_each(|(_, encoded)| match encoded {
            ChangeSegment::Small(some) => segments.push_encoded(some),
            ChangeSegment::Large(change) => segments.push(change),
        });
        let reset = last_reset.is_some() || stored.is_none_or(RangeState::is_absent);
        RangeUpdate { range, reset, fence, copy, pieces: segments.switch_range(range) }
    }

    /// Updates the annex and the catalog for a committed append, whose encoded header has `bytes` bytes.
    fn apply_append(&mut self, append: u64, bytes: usize, updates: Vec<RangeUpdate>) {
        let mut pieces = updates.iter().flat_map(|update| &update.pieces);
        let changes: u64 = pieces.clone().map(|piece| u64::from(piece.length)).sum();
        if let Some(last) = pieces.next_back() {
            self.annex.mark_used(*last);
        }
        self.catalog.apply_append(append, changes + 2 * bytes as u64 + 256, updates);
        self.is_caught_up = false;
    }

    fn log(&mut self, updates: Vec<RangeUpdate>, segments: Vec<(u64, Vec<u8>)>) -> Result<(), Fault> {
        let (append, first) = (self.next, first_segment(self.next));
        let mut encoded = piece::begin();
        updates.iter().for_each(|update| update.write(&mut encoded, append));
        let repaired: Vec<&RangeUpdate> =
            updates.iter().filter(|update| update.reset && self.is_damaged(update.range)).collect();
        let mut key_sum = self.key_sum.wrapping_add(first);
        store::change(&self.store, |transaction| {
            let mut log = transaction.open_table(LOG)?;
            // The header is stored twice, because all ranges depend on it.
            for number in [first, first + 1] {
                piece::seal(&mut encoded, HEADER_RANGE, number);
                log.insert(number, encoded.as_slice())?;
            }
            for (number, segment) in &segments {
                log.insert(number, segment.as_slice())?;
            }
            for update in &repaired {
                let stored = &self.catalog.ranges[update.range];
                let empty = Base::before(stored.base.end);
                let entry = RangeState { compacted_through: append - 1, ..stored.clone() };
                key_sum = key_sum.wrapping_add(put_entry(transaction, update.range, &entry, empty, 0)?);
            }
            let mut meta = transaction.open_table(META)?;
            meta.insert("there", key_sum)?;
            self.wal.as_ref().map_or(Ok(()), |wal| put_checkpoint(&mut meta, wal.next()))
        })?;
        self.key_sum = key_sum;
        self.apply_append(append, encoded.len(), updates);
        if let Some(wal) = &mut self.wal {
            wal.record_checkpoint();
        }
        self.next += 1;
        Ok(())
    }

    fn is_damaged(&self, range: RangeId) -> bool {
        self.catalog.ranges.get(range).is_some_and(|stored| stored.damage.is_some())
    }
}

/// Appending. Small appends collect in the write-ahead log until it is full.
impl OpenArchive {
    /// Applies the records atomically and durably. `is_marked` says that the mesh has feature level 13.
    pub fn append(&mut self, records: &[Record], is_marked: bool) -> Result<(), Fault> {
        let fences = self.validate(records)?;
        self.raise_format(records, is_marked)?;
        let bytes = records.iter().map(|record| record.changes.bytes()).sum::<usize>();
        if let Some(wal) = self.wal.as_mut().filter(|_| bytes <= self.sizes.wal_entry) {
            let wal_entry = WalEntry::of(records);
            // A failed write may leave a partial entry. The redb transaction of `put` then takes the same sequence number, so
            // replay ignores that entry.
            if wal.has_room(wal_entry.payload_len()) && wal.write(wal_entry).is_ok() {
                self.wal_buffer.add(records);
                self.wal_buffer.fences.extend(fences);
                return Ok(());
            }
        }
        self.put(records)
    }

    /// Durably raises the stored format before a change is written that an older version would
    /// misread, or take for corruption.
    fn raise_format(&mut self, records: &[Record], is_marked: bool) -> Result<(), Fault> {
        if self.format == NEWEST_FORMAT {
            return Ok(());
        }
        let segments = records.iter().flat_map(|record| record.changes.segments());
        let needed = if is_marked { NEWEST_FORMAT } else { segments.map(store::format_of).fold(self.format, u64::max) };
        if needed > self.format {
            store::change(&self.store, |transaction| {
                transaction.open_table(META)?.insert("format", needed)?;
                Ok(())
            })?;
            self.format = needed;
        }
        Ok(())
    }

    /// Moves the contents of the write-ahead log into redb.
    pub fn checkpoint(&mut self) -> Result<(), Fault> {
        if self.wal_buffer.is_empty() { Ok(()) } else { self.put(&[]) }
    }

    /// Refuses records whose epoch is below their range's fence (its lowest accepted epoch), or that change a damaged copy.
    /// Returns the fences that the records set.
    fn validate(&self, records: &[Record]) -> Result<Fences, Fault> {
        let mut fences = Fences::new();
        for RecordHeader { range, copy, resets } in records.iter().map(RecordHeader::of) {
            let newer = fences.get(&range).or_else(|| self.wal_buffer.fences.get(&range)).copied();
            if let Some(what) = self.catalog.damage(range).filter(|_| !resets && newer.is_none()) {
                return Err(store::damaged(range, what));
            }
            let fence = newer.or(self.catalog.ranges.get(range).map(|stored| stored.fence)).unwrap_or_default();
            let epoch = copy.map_or(fence, |copy| copy.epoch);
            if epoch < fence {
                return Err(Fault::Refused(ArchiveError::Fenced { range, fence, epoch }));
            }
            if resets || epoch > fence {
                fences.insert(range, epoch);
            }
        }
        Ok(fences)
    }

    /// Replays the write-ahead log, or initializes it if the archive has none yet.
    fn replay_wal(&mut self, file: WalFile) -> Result<(), Fault> {
        let length = self.sizes.wal;
        let (salt, first_copy, second_copy) = {
            let meta = self.store.begin_read()?.open_table(META)?;
            let number = |name| Ok::<_, Fault>(meta.get(name)?.map(|number| number.value()));
            (number("salt")?, number("noted")?, number("noted, again")?)
        };
        let mismatch = || corrupt("its archive.pad file is missing or belongs to another archive");
        if let Some(salt) = salt {
            let checkpoint = first_copy.filter(|_| first_copy == second_copy).ok_or_else(mismatch)?;
            let opened = Wal::open(file, length, salt, checkpoint).map_err(redb::Error::Io)?;
            let (wal, replay) = opened.ok_or_else(mismatch)?;
            self.wal = Some(wal);
            let Some(records) = replay.records else { return self.mark_unreadable() };
            self.wal_buffer.add(&records);
            return self.checkpoint();
        }
        if first_copy.or(second_copy).is_some() {
            return Err(mismatch());
        }
        let salt = OsRng.next_u64();
        self.wal = Some(Wal::create(file, length, salt).map_err(redb::Error::Io)?);
        store::change(&self.store, |transaction| {
            let mut meta = transaction.open_table(META)?;
            meta.insert("salt", salt)?;
            put_checkpoint(&mut meta, 0)
        })
    }

    /// Handles an unreadable entry of the write-ahead log. Stores an append with an invalid header, so that later starts also see the loss.
    fn mark_unreadable(&mut self) -> Result<(), Fault> {
        tracing::error!(target: "keyval::archive", "the archive's latest writes cannot be read; rewriting all its ranges");
        let (append, first) = (self.next, first_segment(self.next));
        let key_sum = self.key_sum.wrapping_add(first);
        store::change(&self.store, |transaction| {
            let mut log = transaction.open_table(LOG)?;
            for number in [first, first + 1] {
                log.insert(number, piece::begin().as_slice())?;
            }
            let mut meta = transaction.open_table(META)?;
            meta.insert("there", key_sum)?;
            self.wal.as_ref().map_or(Ok(()), |wal| put_checkpoint(&mut meta, wal.next()))
        })?;
        (self.key_sum, self.next) = (key_sum, append + 1);
        if let Some(wal) = &mut self.wal {
            wal.record_checkpoint();
        }
        self.catalog.mark_unreadable(append);
        Ok(())
    }
}

/// Recovery, when the archive is opened.
impl OpenArchive {
    fn read_entries(&mut self) -> Result<Vec<(RangeId, String)>, Fault> {
        let snapshot = self.store.begin_read()?;
        let (entries, pieces, mut damaged) = (snapshot.open_table(ENTRIES)?, snapshot.open_table(BASES)?, Vec::new());
        for entry in entries.iter()? {
            let (range, sealed) = entry?;
            let range = RangeId(range.value());
            self.key_sum = self.key_sum.wrapping_add(store::entry_key_sum(range));
            let encoded = piece::unseal(sealed.value(), range, 0).map(Bytes::copy_from_slice);
            let stored = match encoded.and_then(|encoded| RangeState::read(encoded).ok_or("cannot be read".into())) {
                Ok(stored) => stored,
                Err(what) => {
                    damaged.push((range, format!("its entry {what}")));
                    let last = pieces.range(bases(range))?.next_back().transpose()?;
                    let end = last.map_or(*bases(range).start(), |(last, _)| last.value() + 1);
                    RangeState { base: Base::before(end), ..RangeState::default() }
                }
            };
            // Older compacted data of the range may remain, if the process ended before deleting it.
            if stored.base.first > *bases(range).start() {
                self.catalog.waste.push_back(Waste::Bases(*bases(range).start()..=stored.base.first - 1));
            }
            self.next = self.next.max(stored.compacted_through + 1);
            *self.catalog.ranges.entry(range) = stored;
        }
        Ok(damaged)
    }

    fn replay_log(&mut self) -> Result<(), Fault> {
        let log = self.store.begin_read()?.open_table(LOG)?;
        let mut from = 0;
        while let Some((number, _)) = log.range(from..)?.next().transpose()? {
            let append = append_of(number.value());
            let first = first_segment(append);
            let next_append_start = first_segment(append + 1);
            if number.value() < from || next_append_start <= first {
                return Err(corrupt("its log is out of order"));
            }
            from = next_append_start;
            self.next = self.next.max(append + 1);
            if number.value() != first {
                // This is the remainder of a partly deleted append.
                self.catalog.waste.push_back(Waste::Log(segments(append)));
                continue;
            }
            self.key_sum = self.key_sum.wrapping_add(first);
            let mut updates = None;
            for number in [first, first + 1] {
                let Some(sealed) = log.get(number)? else { continue };
                let encoded = piece::unseal(sealed.value(), HEADER_RANGE, number).map(Bytes::copy_from_slice);
                updates =
                    updates.or_else(|| Some((sealed.value().len(), RangeUpdate::read_all(encoded.ok()?, append)?)));
            }
            match updates {
                Some((bytes, updates)) => self.apply_append(append, bytes, updates),
                None => self.catalog.mark_unreadable(append),
            }
        }
        Ok(())
    }
}

/// Compaction and space reclamation.
impl OpenArchive {
    /// Runs one compaction step, and returns whether more remain. `live` is the size of the data in memory, if known.
    pub fn compact(&mut self, busy: bool, live: Option<u64>) -> Result<bool, Fault> {
        if !busy {
            self.checkpoint()?;
            // Only a busy archive reuses its buffers.
            self.spare = Vec::new();
            self.wal_buffer = WalBuffer::default();
            if let Some(live) = live {
                self.reclaim.plan_pass(self.used_bytes(), live, self.next);
            }
        } else if self.is_caught_up {
            return Ok(false);
        }
        let more = self.step(busy)?;
        self.is_caught_up = !more;
        if !more && (std::mem::take(&mut self.may_be_full) || !busy) && !self.readers.any() {
            self.annex.truncate().map_err(redb::Error::Io)?;
        }
        if let Some(live) = live.filter(|_| !more && !busy) {
            self.reclaim.finish_pass(self.used_bytes(), live);
        }
        Ok(more)
    }

    /// Estimates the most bytes that the next compaction step rewrites. A step cannot split a value, and the size of the largest
    /// value is not recorded, so the size of the largest range is used.
    pub fn step_bytes(&self, busy: bool) -> usize {
        if busy && (self.is_caught_up || self.compaction.is_none() && self.due(busy).is_empty()) {
            return 0;
        }
        let largest = self.catalog.ranges.values().map(|stored| stored.base.bytes + stored.tail_bytes).max();
        largest.unwrap_or(0).min(MAX_STEP_BYTES) as usize
    }

    /// The bytes that the compacted data and the log take, including the free gaps in the value log.
    fn used_bytes(&self) -> u64 {
        self.catalog.base_bytes() + self.catalog.log_bytes().max(self.annex.end())
    }

    /// Truncates the redb file if most of it is free. `on_disk` measures the file.
    pub fn shrink(&mut self, on_disk: impl Fn() -> u64) -> Result<(), Fault> {
        let content = self.catalog.base_bytes() + self.catalog.log_bytes().saturating_sub(self.annex.used());
        if self.readers.any() || !self.reclaim.should_shrink(content, on_disk()) {
            return Ok(());
        }
        self.store.compact()?;
        // redb's own commits do not save the map of free pages, without which a restart after a crash reads the whole file.
        store::change(&self.store, |_| Ok(()))?;
        self.reclaim.record_shrink(content, on_disk());
        Ok(())
    }

    /// The ranges to compact next.
    fn due(&self, busy: bool) -> Vec<RangeId> {
        let pass = self.reclaim.pass().filter(|_| !busy).map(|append| self.catalog.uncompacted_before(append));
        pass.filter(|ranges| !ranges.is_empty()).unwrap_or_else(|| self.catalog.due_for_compaction(&self.sizes, busy))
    }

    fn step(&mut self, busy: bool) -> Result<bool, Fault> {
        let mut abandoned = self
            .compaction
            .take_if(|compaction| !compaction.is_current(&self.catalog.ranges[compaction.range]))
            .is_some();
        let mut due = self.due(busy).into_iter();
        if !(abandoned || self.has_work(busy) || due.len() > 0) {
            return Ok(false);
        }
        let snapshot = self.snapshot()?;
        let (mut budget, mut done, mut damage) = (self.sizes.step, Vec::<Compaction>::new(), None);
        while budget > 0 && damage.is_none() {
            let mut others = due.by_ref().filter(|range| done.iter().all(|compaction| compaction.range != *range));
            let next = || others.next().map(|range| Compaction::new(range, &self.catalog.ranges[range], &self.sizes));
            let Some(mut compaction) = self.compaction.take().or_else(next) else { break };
            match compaction.step(&snapshot, &mut budget) {
                Ok(true) => done.push(compaction),
                Ok(false) => self.compaction = Some(compaction),
                Err(Fault::Refused(error)) => damage = Some((compaction.range, error)),
                Err(error) => return Err(error),
            }
        }
        abandoned |= self.unfinished.is_some() && damage.is_some() && done.is_empty();
        self.commit_step(abandoned, done)?;
        if let Some((range, error)) = damage {
            // The damage is reported once. Compaction then skips the range until it is reset.
            let what = if let ArchiveError::Damaged { what, .. } = &error { what.clone() } else { error.to_string() };
            self.catalog.ranges.entry(range).damage = Some(what);
            // `validate` skips the damage check for ranges listed in `wal_buffer.fences`. A checkpoint empties that list.
            self.checkpoint()?;
            return Err(Fault::Refused(error));
        }
        Ok(self.has_work(busy) || !self.due(busy).is_empty())
    }

    fn has_work(&self, busy: bool) -> bool {
        let waste = &self.catalog.waste;
        let can_wait = busy
            && !self.may_be_full
            && waste.len() < MIN_APPENDS_TO_DELETE
            && waste.iter().all(|waste| matches!(waste, Waste::Log(_)));
        self.compaction.is_some() || !(waste.is_empty() || can_wait)
    }

    fn commit_step(&mut self, abandoned: bool, mut done: Vec<Compaction>) -> Result<(), Fault> {
        let unfinished = self.compaction.as_ref().map(Compaction::first_key);
        let (mut swept, mut deleted, mut key_sum) = (0, 0, self.key_sum);
        store::change(&self.store, |transaction| {
            let (mut meta, mut pieces) = (transaction.open_table(META)?, transaction.open_table(BASES)?);
            if let Some(first) = self.unfinished.filter(|_| abandoned) {
                pieces.retain_in(first..=first | BASE_PIECE_MASK, |_, _| false)?;
            }
            for compaction in done.iter_mut().chain(self.compaction.as_mut()) {
                for (number, piece) in compaction.take() {
                    pieces.insert(number, piece.as_slice())?;
                }
            }
            match unfinished {
                Some(first) => drop(meta.insert("folding", first)?),
                None => drop(meta.remove("folding")?),
            }
            for compaction in &done {
                let stored = &self.catalog.ranges[compaction.range];
                key_sum = key_sum.wrapping_add(put_entry(
                    transaction,
                    compaction.range,
                    stored,
                    compaction.new,
                    compaction.pieces(),
                )?);
            }
            let mut log = transaction.open_table(LOG)?;
            while deleted < self.sizes.sweep && swept < self.catalog.waste.len() {
                let (table, numbers) = match &self.catalog.waste[swept] {
                    Waste::Log(numbers) => {
                        let first = *numbers.start();
                        key_sum = key_sum.wrapping_sub(log.get(first)?.map_or(0, |_| first));
                        (&mut log, numbers)
                    }
                    Waste::Bases(numbers) => (&mut pieces, numbers),
                };
                let found = store::sweep(table, numbers, self.sizes.sweep)?;
                deleted += found + 1;
                swept += usize::from(found < self.sizes.sweep);
            }
            meta.insert("there", key_sum)?;
            Ok(())
        })?;
        self.key_sum = key_sum;
        self.unfinished = unfinished;
        for waste in self.catalog.waste.drain(..swept) {
            if let Waste::Log(numbers) = waste {
                self.annex.free(append_of(*numbers.start()));
            }
        }
        done.iter().for_each(|compaction| {
            self.catalog.finish_compaction(compaction.range, compaction.new, compaction.pieces())
        });
        Ok(())
    }
}

/// Records the sequence number up to which the write-ahead log is checkpointed. Stored twice, as redb does not verify values on reading.
fn put_checkpoint(meta: &mut Table<'_, &'static str, u64>, number: u64) -> Result<(), Fault> {
    meta.insert("noted", number)?;
    meta.insert("noted, again", number)?;
    Ok(())
}

fn corrupt(what: &str) -> Fault {
    Fault::Store(redb::Error::Corrupted(what.into()))
}

/// Writes a range's row of the `entries` table. Returns what that adds to `key_sum`, the checksum over redb's keys.
fn put_entry(
    transaction: &WriteTransaction,
    range: RangeId,
    stored: &RangeState,
    base: Base,
    pieces: usize,
) -> Result<u64, Fault> {
    let mut encoded = piece::begin();
    stored.write(&mut encoded, base, pieces);
    piece::seal(&mut encoded, range, 0);
    let known = transaction.open_table(ENTRIES)?.insert(range.0, encoded.as_slice())?.is_some();
    Ok(if known { 0 } else { store::entry_key_sum(range) })
}
