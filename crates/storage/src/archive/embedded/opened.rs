//! An open embedded archive: appends, recovery and compaction steps. One thread uses it at a time.
//!
//! The in-memory catalog changes only after the disk has. So a failure needs no rollback: the archive is reopened, and replays the
//! append headers and the write-ahead log.

use bytes::Bytes;
use rand::RngCore;
use rand::rngs::OsRng;
use redb::{Database, ReadableDatabase, ReadableTable, Table, WriteTransaction};

use super::super::ArchiveError;
use super::super::piece::{self, Sheets};
use super::Sizes;
use super::annex::{self, Annex};
use super::fold::Fold;
use super::held::{BASE_NUMBERS, Base, Copies, Held, News, Ranges, Waste, append_of, bases, first_sheet, sheets};
use super::noted::{self, Fences, Line, Noted, Word};
use super::pad::{Note, Pad};
use super::reclaim::Reclaim;
use super::store::{self, BASES, DATA_TYPES_FORMAT, ENTRIES, Fault, Files, LOG, META, PadFile, Readers, Reading};
use keyval_messages::archive::Record;
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::{Reader, Text};
use keyval_types::{Epoch, RangeId};

/// The pseudo range id in the checksum of an append's header.
const NEWS: RangeId = RangeId(u16::MAX);

/// The largest segment buffer that is kept for reuse.
const SPARE: usize = 4 << 20;

/// While clients are busy, obsolete appends are deleted only once there are this many, to save transactions.
const FEW: usize = 8;

/// A compaction step reads the largest value and writes it again.
const MAX_STEP_BYTES: u64 = 1 << 30;

/// The archive's open files and the in-memory state that describes them.
#[derive(Debug)]
pub struct Opened {
    store: Database,
    sizes: Sizes,
    copies: Copies,
    /// The number of the next append.
    next: u64,
    /// The compaction that the last step left unfinished.
    fold: Option<Fold>,
    /// The number of the first piece that the unfinished compaction has stored.
    unfinished: Option<u64>,
    /// The checksum over the keys that redb must contain, as stored in [`META`]. See [`store::entry_key_sum`].
    there: u64,
    pad: Option<Pad>,
    /// The records in the write-ahead log that redb does not have yet.
    noted: Noted,
    annex: Annex,
    readers: Readers,
    /// A reusable buffer for the next segment of the annex.
    spare: Vec<u8>,
    /// Whether no urgent compaction work remained after the last step, and nothing has been stored since.
    is_tidy: bool,
    /// Whether the disk may be full: the archive was just opened, as it is after each failure, or a write to the annex failed.
    is_pressed: bool,
    /// Whether the store is marked with [`DATA_TYPES_FORMAT`].
    has_data_types: bool,
    reclaim: Reclaim,
}

impl Opened {
    /// Rebuilds the catalog and replays the write-ahead log, without reading the ranges' data.
    pub fn new(Files { store, pad, annex }: Files, readers: Readers, sizes: Sizes) -> Result<Self, Fault> {
        let format = store.begin_read()?.open_table(META)?.get("format")?.map(|format| format.value());
        let mut opened = Self {
            store,
            sizes,
            copies: Copies::default(),
            next: 1,
            fold: None,
            unfinished: None,
            there: 0,
            pad: None,
            noted: Noted::default(),
            annex: Annex::new(annex),
            readers,
            spare: Vec::new(),
            is_tidy: false,
            is_pressed: true,
            has_data_types: format == Some(DATA_TYPES_FORMAT),
            reclaim: Reclaim::default(),
        };
        let damaged = opened.read_entries()?;
        opened.read_news()?;
        let there = opened.store.begin_read()?.open_table(META)?.get("there")?.map(|there| there.value());
        if there.is_some_and(|there| there != opened.there) {
            return Err(ruined("a stored entry is missing"));
        }
        if !opened.annex.is_whole().map_err(redb::Error::Io)? {
            return Err(ruined("its archive.annex file is missing or truncated"));
        }
        for (range, what) in damaged {
            // Set after the replay: a replayed reset may predate the corrupt row, so it must not clear the damage.
            opened.copies.ranges.entry(range).damage = Some(what);
        }
        if let Some(pad) = pad {
            opened.read_pad(pad)?;
        }
        Ok(opened)
    }

    /// The state of each range, excluding records that are only in the write-ahead log.
    pub fn ranges(&self) -> &Ranges {
        &self.copies.ranges
    }

    /// How many bytes of changes are not in a base yet.
    pub fn unfolded(&self) -> u64 {
        self.copies.ranges.values().map(|held| held.tail_bytes).sum::<u64>() + self.noted.bytes() as u64
    }

    /// A snapshot of the store, for reading.
    pub fn reading(&self) -> Result<Reading, Fault> {
        Reading::new(&self.store, self.annex.file(), &self.readers)
    }

    /// Commits the contents of the write-ahead log to redb, followed by `records`, which must have been validated. After a failure
    /// the archive is reopened, which reads the log again.
    fn put(&mut self, records: &[Record]) -> Result<(), Fault> {
        let mut noted = std::mem::take(&mut self.noted);
        let mut lines: Vec<Line<'_>> = noted.lines().chain(records.iter().flat_map(noted::lines)).collect();
        if !lines.is_sorted_by_key(|(word, _)| word.range) {
            lines.sort_by_cached_key(|(word, _)| word.range);
        }
        let mut sheets = Sheets::new(first_sheet(self.next) + 2, self.sizes.sheet);
        let news = self.put_apart(&lines).unwrap_or_else(|| self.write_all(&lines, &mut sheets));
        self.log(news, sheets.take_full())?;
        noted.clear();
        self.noted = noted;
        Ok(())
    }

    /// Writes the changes durably to the annex. `None` if they should go to redb instead, which may have free pages on a full disk.
    fn put_apart(&mut self, lines: &[Line<'_>]) -> Option<Vec<News>> {
        let most = lines.iter().map(|(_, text)| piece::CHECKSUM + text.most_bytes()).sum();
        if most <= self.sizes.annex || self.readers.are_there() {
            return None;
        }
        let number = self.annex.find_room(self.next, most)?;
        self.spare.clear();
        self.spare.reserve(most + annex::BLOCK as usize);
        let mut sheets = Sheets::one(number, self.sizes.piece, std::mem::take(&mut self.spare));
        let news = self.write_all(lines, &mut sheets);
        let (_, mut text) = sheets.take_full().pop()?;
        if self.annex.write(number, &mut text).is_err() {
            self.is_pressed = true;
            // A disk error is reported only if the write to redb fails too.
            let _ = self.annex.shorten();
            return None;
        }
        if text.capacity() <= SPARE {
            self.spare = text;
        }
        Some(news)
    }

    /// Refuses further records of the range with a lower epoch.
    pub fn fence(&mut self, range: RangeId, epoch: Epoch) -> Result<(), Fault> {
        self.settle()?;
        let held = self.copies.ranges.get(range);
        if held.is_some_and(|held| epoch <= held.fence) {
            return Ok(());
        }
        let (anew, copy) = (held.is_none_or(Held::is_nothing), held.and_then(|held| held.copy));
        self.log(vec![News { range, anew, fence: epoch, copy, pieces: piece::Places::new() }], Vec::new())
    }

    /// Packs the changes that no reset supersedes into segments, and returns the append's header. The input must be sorted by range.
    fn write_all(&self, lines: &[Line<'_>], sheets: &mut Sheets) -> Vec<News> {
        let ranges = lines.chunk_by(|(one, _), (next, _)| one.range == next.range);
        let mut news = Vec::with_capacity(ranges.clone().count());
        news.extend(ranges.map(|lines| self.write(lines, sheets)));
        sheets.close();
        news
    }

    /// Like [`Self::write_all`], for the fragments of one range.
    fn write(&self, lines: &[Line<'_>], sheets: &mut Sheets) -> News {
        let Word { range, copy, .. } = lines[lines.len() - 1].0;
        let held = self.copies.ranges.get(range);
        let newest = lines.iter().rev().find_map(|(word, _)| word.copy);
        let fence = newest.map(|copy| copy.epoch).or(held.map(|held| held.fence)).unwrap_or_default();
        let begun = lines.iter().rposition(|(word, _)| word.begins);
        sheets.turn_to(range);
        lines[begun.unwrap_or(0)..].iter().for_each(|(_, text)| match text {
            Text::Small(some) => sheets.push_written(some),
            Text::Large(change) => sheets.push(change),
        });
        let anew = begun.is_some() || held.is_none_or(Held::is_nothing);
        News { range, anew, fence, copy, pieces: sheets.turn_to(range) }
    }

    /// Updates the annex and the catalog for a committed append, whose encoded header has `bytes` bytes.
    fn hear(&mut self, append: u64, bytes: usize, news: Vec<News>) {
        let mut pieces = news.iter().flat_map(|news| &news.pieces);
        let changes: u64 = pieces.clone().map(|piece| u64::from(piece.length)).sum();
        if let Some(last) = pieces.next_back() {
            self.annex.hold(*last);
        }
        self.copies.hear(append, changes + 2 * bytes as u64 + 256, news);
        self.is_tidy = false;
    }

    fn log(&mut self, news: Vec<News>, sheets: Vec<(u64, Vec<u8>)>) -> Result<(), Fault> {
        let (append, first) = (self.next, first_sheet(self.next));
        let mut text = piece::begin();
        news.iter().for_each(|news| news.write(&mut text, append));
        let healed: Vec<&News> = news.iter().filter(|news| news.anew && self.is_damaged(news.range)).collect();
        let mut there = self.there.wrapping_add(first);
        store::change(&self.store, |transaction| {
            let mut log = transaction.open_table(LOG)?;
            // The header is stored twice, because all ranges depend on it.
            for number in [first, first + 1] {
                piece::seal(&mut text, NEWS, number);
                log.insert(number, text.as_slice())?;
            }
            for (number, sheet) in &sheets {
                log.insert(number, sheet.as_slice())?;
            }
            for news in &healed {
                let held = &self.copies.ranges[news.range];
                let empty = Base::before(held.base.end);
                let entry = Held { folded: append - 1, ..held.clone() };
                there = there.wrapping_add(put_entry(transaction, news.range, &entry, empty, 0)?);
            }
            let mut meta = transaction.open_table(META)?;
            meta.insert("there", there)?;
            self.pad.as_ref().map_or(Ok(()), |pad| put_noted(&mut meta, pad.next()))
        })?;
        self.there = there;
        self.hear(append, text.len(), news);
        if let Some(pad) = &mut self.pad {
            pad.take();
        }
        self.next += 1;
        Ok(())
    }

    fn is_damaged(&self, range: RangeId) -> bool {
        self.copies.ranges.get(range).is_some_and(|held| held.damage.is_some())
    }
}

/// Appending. Small appends collect in the write-ahead log until it is full.
impl Opened {
    /// Applies the records atomically and durably.
    pub fn append(&mut self, records: &[Record]) -> Result<(), Fault> {
        let fences = self.let_in(records)?;
        self.raise_format(records)?;
        let bytes = records.iter().map(|record| record.changes.bytes()).sum::<usize>();
        if let Some(pad) = self.pad.as_mut().filter(|_| bytes <= self.sizes.note) {
            let note = Note::of(records);
            // A failed write may leave a partial entry. The transaction below takes its sequence number, so replay ignores it.
            if pad.has_room(note.said()) && pad.write(note).is_ok() {
                self.noted.add(records);
                self.noted.fences.extend(fences);
                return Ok(());
            }
        }
        self.put(records)
    }

    /// Marks the new format durably before the first change that an older version would take for damage reaches any of the files.
    fn raise_format(&mut self, records: &[Record]) -> Result<(), Fault> {
        if self.has_data_types || !records.iter().flat_map(|record| record.changes.texts()).any(needs_data_types) {
            return Ok(());
        }
        store::change(&self.store, |transaction| {
            transaction.open_table(META)?.insert("format", DATA_TYPES_FORMAT)?;
            Ok(())
        })?;
        self.has_data_types = true;
        Ok(())
    }

    /// Moves the contents of the write-ahead log into redb.
    pub fn settle(&mut self) -> Result<(), Fault> {
        if self.noted.is_empty() { Ok(()) } else { self.put(&[]) }
    }

    /// Refuses records that are fenced or that change a damaged copy. Returns the fences that the records set.
    fn let_in(&self, records: &[Record]) -> Result<Fences, Fault> {
        let mut fences = Fences::new();
        for Word { range, copy, begins } in records.iter().map(Word::of) {
            let newer = fences.get(&range).or_else(|| self.noted.fences.get(&range)).copied();
            if let Some(what) = self.copies.damage(range).filter(|_| !begins && newer.is_none()) {
                return Err(store::damaged(range, what));
            }
            let fence = newer.or(self.copies.ranges.get(range).map(|held| held.fence)).unwrap_or_default();
            let epoch = copy.map_or(fence, |copy| copy.epoch);
            if epoch < fence {
                return Err(Fault::Refused(ArchiveError::Fenced { range, fence, epoch }));
            }
            if begins || epoch > fence {
                fences.insert(range, epoch);
            }
        }
        Ok(fences)
    }

    /// Replays the write-ahead log, or initializes it if the archive has none yet.
    fn read_pad(&mut self, file: PadFile) -> Result<(), Fault> {
        let length = self.sizes.pad;
        let (salt, noted, again) = {
            let meta = self.store.begin_read()?.open_table(META)?;
            let number = |name| Ok::<_, Fault>(meta.get(name)?.map(|number| number.value()));
            (number("salt")?, number("noted")?, number("noted, again")?)
        };
        let alien = || ruined("its archive.pad file is missing or belongs to another archive");
        if let Some(salt) = salt {
            let taken = noted.filter(|_| noted == again).ok_or_else(alien)?;
            let opened = Pad::open(file, length, salt, taken).map_err(redb::Error::Io)?;
            let (pad, notes) = opened.ok_or_else(alien)?;
            self.pad = Some(pad);
            let Some(records) = notes.records else { return self.miss() };
            self.noted.add(&records);
            return self.settle();
        }
        if noted.or(again).is_some() {
            return Err(alien());
        }
        let salt = OsRng.next_u64();
        self.pad = Some(Pad::begin(file, length, salt).map_err(redb::Error::Io)?);
        store::change(&self.store, |transaction| {
            let mut meta = transaction.open_table(META)?;
            meta.insert("salt", salt)?;
            put_noted(&mut meta, 0)
        })
    }

    /// Handles an unreadable entry of the write-ahead log. Stores an append with an invalid header, so that later starts also see the loss.
    fn miss(&mut self) -> Result<(), Fault> {
        tracing::error!(target: "keyval::archive", "the archive's latest writes cannot be read; rewriting all its ranges");
        let (append, first) = (self.next, first_sheet(self.next));
        let there = self.there.wrapping_add(first);
        store::change(&self.store, |transaction| {
            let mut log = transaction.open_table(LOG)?;
            for number in [first, first + 1] {
                log.insert(number, piece::begin().as_slice())?;
            }
            let mut meta = transaction.open_table(META)?;
            meta.insert("there", there)?;
            self.pad.as_ref().map_or(Ok(()), |pad| put_noted(&mut meta, pad.next()))
        })?;
        (self.there, self.next) = (there, append + 1);
        if let Some(pad) = &mut self.pad {
            pad.take();
        }
        self.copies.miss(append);
        Ok(())
    }
}

/// Recovery, when the archive is opened.
impl Opened {
    fn read_entries(&mut self) -> Result<Vec<(RangeId, String)>, Fault> {
        let reading = self.store.begin_read()?;
        let (entries, pieces, mut damaged) = (reading.open_table(ENTRIES)?, reading.open_table(BASES)?, Vec::new());
        for entry in entries.iter()? {
            let (range, sealed) = entry?;
            let range = RangeId(range.value());
            self.there = self.there.wrapping_add(store::there(range));
            let text = piece::unseal(sealed.value(), range, 0).map(Bytes::copy_from_slice);
            let held = match text.and_then(|text| Held::read(text).ok_or("cannot be read".into())) {
                Ok(held) => held,
                Err(what) => {
                    damaged.push((range, format!("its entry {what}")));
                    let last = pieces.range(bases(range))?.next_back().transpose()?;
                    let end = last.map_or(*bases(range).start(), |(last, _)| last.value() + 1);
                    Held { base: Base::before(end), ..Held::default() }
                }
            };
            // There may be older bases, if the process ended before they were deleted.
            if held.base.first > *bases(range).start() {
                self.copies.waste.push_back(Waste::Bases(*bases(range).start()..=held.base.first - 1));
            }
            self.next = self.next.max(held.folded + 1);
            *self.copies.ranges.entry(range) = held;
        }
        Ok(damaged)
    }

    fn read_news(&mut self) -> Result<(), Fault> {
        let log = self.store.begin_read()?.open_table(LOG)?;
        let mut from = 0;
        while let Some((number, _)) = log.range(from..)?.next().transpose()? {
            let append = append_of(number.value());
            let first = first_sheet(append);
            let behind = first_sheet(append + 1);
            if number.value() < from || behind <= first {
                return Err(ruined("its log is out of order"));
            }
            from = behind;
            self.next = self.next.max(append + 1);
            if number.value() != first {
                // This is the remainder of a partly deleted append.
                self.copies.waste.push_back(Waste::Log(sheets(append)));
                continue;
            }
            self.there = self.there.wrapping_add(first);
            let mut news = None;
            for number in [first, first + 1] {
                let Some(sealed) = log.get(number)? else { continue };
                let text = piece::unseal(sealed.value(), NEWS, number).map(Bytes::copy_from_slice);
                news = news.or_else(|| Some((sealed.value().len(), News::read_all(text.ok()?, append)?)));
            }
            match news {
                Some((bytes, news)) => self.hear(append, bytes, news),
                None => self.copies.miss(append),
            }
        }
        Ok(())
    }
}

/// Compaction and space reclamation.
impl Opened {
    /// Runs one compaction step, and returns whether more remain. `live` is the size of the data in memory, if known.
    pub fn compact(&mut self, busy: bool, live: Option<u64>) -> Result<bool, Fault> {
        if !busy {
            self.settle()?;
            if let Some(live) = live {
                self.reclaim.plan_pass(self.used_bytes(), live, self.next);
            }
        } else if self.is_tidy {
            return Ok(false);
        }
        let more = self.step(busy)?;
        self.is_tidy = !more;
        if !more && (std::mem::take(&mut self.is_pressed) || !busy) && !self.readers.are_there() {
            self.annex.shorten().map_err(redb::Error::Io)?;
        }
        if let Some(live) = live.filter(|_| !more && !busy) {
            self.reclaim.finish_pass(self.used_bytes(), live);
        }
        Ok(more)
    }

    /// The size of the largest range stands in for that of the largest value, which is not recorded.
    pub fn step_bytes(&self, busy: bool) -> usize {
        if busy && (self.is_tidy || self.fold.is_none() && self.due(busy).is_empty()) {
            return 0;
        }
        let largest = self.copies.ranges.values().map(|held| held.base.bytes + held.tail_bytes).max();
        largest.unwrap_or(0).min(MAX_STEP_BYTES) as usize
    }

    /// The bases and the log, including the gaps in the annex.
    fn used_bytes(&self) -> u64 {
        self.copies.base_bytes() + self.copies.log_bytes().max(self.annex.end())
    }

    /// Truncates the redb file if most of it is free. `on_disk` measures the file.
    pub fn shrink(&mut self, on_disk: impl Fn() -> u64) -> Result<(), Fault> {
        let content = self.copies.base_bytes() + self.copies.log_bytes().saturating_sub(self.annex.used());
        if self.readers.are_there() || !self.reclaim.should_shrink(content, on_disk()) {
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
        let pass = self.reclaim.pass().filter(|_| !busy).map(|append| self.copies.uncompacted_before(append));
        pass.filter(|ranges| !ranges.is_empty()).unwrap_or_else(|| self.copies.ripe(&self.sizes, busy))
    }

    fn step(&mut self, busy: bool) -> Result<bool, Fault> {
        let mut abandoned = self.fold.take_if(|fold| !fold.is_of(&self.copies.ranges[fold.range])).is_some();
        let mut ripe = self.due(busy).into_iter();
        if !(abandoned || self.is_under_way(busy) || ripe.len() > 0) {
            return Ok(false);
        }
        let reading = self.reading()?;
        let (mut budget, mut done, mut damage) = (self.sizes.step, Vec::<Fold>::new(), None);
        while budget > 0 && damage.is_none() {
            let mut others = ripe.by_ref().filter(|range| done.iter().all(|fold| fold.range != *range));
            let next = || others.next().map(|range| Fold::new(range, &self.copies.ranges[range], &self.sizes));
            let Some(mut fold) = self.fold.take().or_else(next) else { break };
            match fold.step(&reading, &mut budget) {
                Ok(true) => done.push(fold),
                Ok(false) => self.fold = Some(fold),
                Err(Fault::Refused(error)) => damage = Some((fold.range, error)),
                Err(error) => return Err(error),
            }
        }
        abandoned |= self.unfinished.is_some() && damage.is_some() && done.is_empty();
        self.keep(abandoned, done)?;
        if let Some((range, error)) = damage {
            // The damage is reported once. Compaction then skips the range until it is reset.
            let what = if let ArchiveError::Damaged { what, .. } = &error { what.clone() } else { error.to_string() };
            self.copies.ranges.entry(range).damage = Some(what);
            // Pending fences would let further changes bypass the damage check, so clear them with a checkpoint.
            self.settle()?;
            return Err(Fault::Refused(error));
        }
        Ok(self.is_under_way(busy) || !self.due(busy).is_empty())
    }

    fn is_under_way(&self, busy: bool) -> bool {
        let waste = &self.copies.waste;
        let can_wait =
            busy && !self.is_pressed && waste.len() < FEW && waste.iter().all(|waste| matches!(waste, Waste::Log(_)));
        self.fold.is_some() || !(waste.is_empty() || can_wait)
    }

    fn keep(&mut self, abandoned: bool, mut done: Vec<Fold>) -> Result<(), Fault> {
        let unfinished = self.fold.as_ref().map(|fold| fold.new.first);
        let (mut swept, mut deleted, mut there) = (0, 0, self.there);
        store::change(&self.store, |transaction| {
            let (mut meta, mut pieces) = (transaction.open_table(META)?, transaction.open_table(BASES)?);
            if let Some(first) = self.unfinished.filter(|_| abandoned) {
                pieces.retain_in(first..=first | BASE_NUMBERS, |_, _| false)?;
            }
            for fold in done.iter_mut().chain(self.fold.as_mut()) {
                for (number, piece) in fold.take() {
                    pieces.insert(number, piece.as_slice())?;
                }
            }
            match unfinished {
                Some(first) => drop(meta.insert("folding", first)?),
                None => drop(meta.remove("folding")?),
            }
            for fold in &done {
                let held = &self.copies.ranges[fold.range];
                there = there.wrapping_add(put_entry(transaction, fold.range, held, fold.new, fold.pieces())?);
            }
            let mut log = transaction.open_table(LOG)?;
            while deleted < self.sizes.sweep && swept < self.copies.waste.len() {
                let (table, numbers) = match &self.copies.waste[swept] {
                    Waste::Log(numbers) => {
                        let first = *numbers.start();
                        there = there.wrapping_sub(log.get(first)?.map_or(0, |_| first));
                        (&mut log, numbers)
                    }
                    Waste::Bases(numbers) => (&mut pieces, numbers),
                };
                let found = store::sweep(table, numbers, self.sizes.sweep)?;
                deleted += found + 1;
                swept += usize::from(found < self.sizes.sweep);
            }
            meta.insert("there", there)?;
            Ok(())
        })?;
        self.there = there;
        self.unfinished = unfinished;
        for waste in self.copies.waste.drain(..swept) {
            if let Waste::Log(numbers) = waste {
                self.annex.free(append_of(*numbers.start()));
            }
        }
        done.iter().for_each(|fold| self.copies.settle(fold.range, fold.new, fold.pieces()));
        Ok(())
    }
}

/// Records the sequence number up to which the write-ahead log is checkpointed. Stored twice, as redb does not verify values on reading.
fn put_noted(meta: &mut Table<'_, &'static str, u64>, number: u64) -> Result<(), Fault> {
    meta.insert("noted", number)?;
    meta.insert("noted, again", number)?;
    Ok(())
}

/// Reads only the kind and the lengths of each change.
fn needs_data_types(text: Text<'_>) -> bool {
    match text {
        Text::Small(packed) => {
            let mut reader = Reader::new(packed);
            std::iter::from_fn(|| reader.change_here()).any(ChangeRef::needs_data_types)
        }
        Text::Large(change) => ChangeRef::from(change).needs_data_types(),
    }
}

fn ruined(what: &str) -> Fault {
    Fault::Store(redb::Error::Corrupted(what.into()))
}

/// Writes a range's row of the `entries` table. Returns what that adds to the key sum.
fn put_entry(
    transaction: &WriteTransaction,
    range: RangeId,
    held: &Held,
    base: Base,
    pieces: usize,
) -> Result<u64, Fault> {
    let mut text = piece::begin();
    held.write(&mut text, base, pieces);
    piece::seal(&mut text, range, 0);
    let known = transaction.open_table(ENTRIES)?.insert(range.0, text.as_slice())?.is_some();
    Ok(if known { 0 } else { store::there(range) })
}
