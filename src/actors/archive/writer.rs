//! The thread that keeps what the stores hold, and what it has when they begin.
//!
//! It takes all that waits and makes it stable together, so that however many wait pay for one sync; then it says so to each
//! store. An archive that does not work now is asked again until it does: nothing is dropped, and stores slow their writers down
//! or let them wait (`machines::chain::keep`). Between writes it does what saves space.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use rustix::process::nice;
use tokio::sync::oneshot;

use crate::actors::runtime::machine_actor::deliver;
use crate::actors::state::node::Node;
use crate::archive::{Archive, ArchiveError};
use crate::keyspace::Keyspace;
use crate::machines::store;
use crate::messages::archive::{Archived, Record};
use crate::messages::chain::Change;
use crate::messages::status::{ArchiveChecked, ArchiveDamage};
use crate::types::{Instant, RangeId};

/// Between two tries of an archive that does not work now.
const AGAIN: Duration = Duration::from_millis(100);

/// How often an archive is asked that does not work when a process starts.
const TRIES: u32 = 20;

/// So many ranges that cannot be read, one after the other, are not a bad place but a bad disk.
const IN_A_ROW: usize = 3;

/// Nobody has written for so long: there is time to save space that must be saved.
const PAUSE: Duration = Duration::from_millis(20);

/// Nobody has written for so long: clients rest, and all is done that saves space.
const REST: Duration = Duration::from_secs(2);

/// How much nicer than others a thread is that reads: about a tenth of a processor is its share then.
const PATIENT: i32 = 10;

/// Under load space is saved once in so many writes, and whenever so much was written: saving it takes as long as making it.
const BUSY: (u32, usize) = (16, 2 << 20);

/// So much may be left to fold while somebody waits to be heard; beyond that whoever writes is held up by it.
const BEHIND: usize = 1 << 30;

/// No more is made stable together, but for the last that was told: some archives take a gibibyte at once at most.
const TOGETHER: usize = 64 << 20;

/// The longest that one sync is put off so that more have a part in it.
const LONGEST: Duration = Duration::from_millis(1);

/// A sync that takes less is over before a worker has answered all who waited for the one before.
const QUICK: Duration = Duration::from_micros(600);

/// After it was put off in vain, so many are not.
const IN_VAIN: u32 = 16;

/// What an archivist is told.
#[derive(Debug)]
pub enum WriterMessage {
    /// A store wants these to be kept.
    Keep {
        /// Of which worker.
        worker: usize,
        /// Its number for them.
        number: u64,
        /// What.
        records: Vec<Record>,
    },
    /// Say when all that was told before is stable.
    Say(oneshot::Sender<()>),
}

/// Puts an archivist to work. It ends with the process. `through`: clients wait for each sync.
pub fn begin(node: Arc<Node>, archive: Arc<dyn Archive>, through: bool) -> Sender<WriterMessage> {
    let (sender, told) = channel();
    let written = node.now().instant;
    let crowd = through.then(Crowd::default);
    let work = move || Archivist { node, archive, told, next: Group::default(), crowd, since: (0, 0), written }.keep();
    thread::Builder::new().name("archive".into()).spawn(work).expect("a thread can be had when the process starts");
    sender
}

/// Reads the archive of a node through, beside those who write to it; none if it has none. What is damaged is written anew.
pub fn check(node: &Arc<Node>) -> Option<oneshot::Receiver<Result<ArchiveChecked, String>>> {
    node.archive()?;
    let (answer, answered) = oneshot::channel();
    if node.checks.swap(true, Ordering::SeqCst) {
        let _ = answer.send(Err("its archive is being read through already; ask again when that is over".into()));
        return Some(answered);
    }
    let work = move |node: &Node, archive: &dyn Archive| {
        let checked = read_through(archive).map_err(|error| error.to_string());
        for damage in checked.iter().flat_map(|checked| &checked.damaged) {
            tracing::error!(
                "the archive's copy of range {} is damaged: {}; it is written anew",
                damage.range,
                damage.what
            );
            keep_anew(node, RangeId(damage.range));
        }
        node.checks.store(false, Ordering::SeqCst);
        let _ = answer.send(checked);
    };
    // Where no thread can be had, whoever waits for the answer hears that there will be none.
    if beside(node, "check", work).is_err() {
        node.checks.store(false, Ordering::SeqCst);
    }
    Some(answered)
}

/// Reads in a thread of its own. Where processors are scarce clients, beacons and votes come first: a node that reads is to stay one that
/// is heard. The last who reads lets the archive rest.
fn beside(node: &Arc<Node>, name: &str, read: impl FnOnce(&Node, &dyn Archive) + Send + 'static) -> io::Result<()> {
    let Some(archive) = node.archive() else { return Ok(()) };
    let reading = node.clone();
    let work = move || {
        let _ = nice(PATIENT); // of this thread alone; where it is refused it reads as fast as others do their work
        read(&reading, &*archive);
        if reading.readers.fetch_sub(1, Ordering::SeqCst) == 1 {
            archive.rest();
        }
    };
    node.readers.fetch_add(1, Ordering::SeqCst);
    let begun = thread::Builder::new().name(name.into()).spawn(work);
    if begun.is_err() {
        node.readers.fetch_sub(1, Ordering::SeqCst);
    }
    begun.map(drop)
}

fn read_through(archive: &dyn Archive) -> Result<ArchiveChecked, ArchiveError> {
    let damage = |(range, what): (RangeId, String)| ArchiveDamage { range: range.0, what };
    Ok(ArchiveChecked {
        archives: true,
        ranges: archive.ranges()?.len(),
        bytes: archive.volume().stored,
        damaged: archive.check()?.into_iter().map(damage).collect(),
    })
}

/// Reads what the archive that all nodes share has of ranges that nobody holds any more, for the store of this worker. One that cannot
/// be read is waited for: what it has would be taken for lost.
pub fn salvage(node: &Arc<Node>, worker: usize, lookups: Vec<store::Lookup>) {
    let work = move |node: &Node, archive: &dyn Archive| {
        for store::Lookup { range, epoch, after } in lookups {
            let copy = loop {
                match read(node.now().instant, |each| archive.read_any(range, after, each)) {
                    Ok(copy) => break Some(Box::new(copy)),
                    Err(ArchiveError::Missing(_)) => break None,
                    Err(error @ ArchiveError::Damaged { .. }) => {
                        tracing::error!("{error}; nobody else has the range, and it begins with nothing");
                        break None;
                    }
                    Err(error) => {
                        tracing::debug!("range {range} waits for the archive: {error}");
                        thread::sleep(AGAIN); // not a guess: between two tries
                    }
                }
            };
            deliver(&node.actors().stores[worker], store::Input::Salvaged { range, epoch, copy });
        }
    };
    if beside(node, "salvage", work).is_err() {
        node.fail("no thread can be had to read the archive");
    }
}

/// What the archive has of this range is damaged: its store tells it all.
fn keep_anew(node: &Node, range: RangeId) {
    let stores = &node.actors().stores;
    deliver(&stores[usize::from(range.0) % stores.len()], store::Input::KeepAnew(range));
}

struct Archivist {
    node: Arc<Node>,
    archive: Arc<dyn Archive>,
    told: Receiver<WriterMessage>,
    /// What came while the last was made stable.
    next: Group,
    /// Those who wait for each sync; none where nobody does.
    crowd: Option<Crowd>,
    /// Writes, and bytes of them, since space was last saved.
    since: (u32, usize),
    /// When it last wrote.
    written: Instant,
}

/// What is made stable together.
#[derive(Debug, Default)]
struct Group {
    records: Vec<Record>,
    /// By worker: its number for the last of its records, which stands for those before it.
    stores: BTreeMap<usize, u64>,
    askers: Vec<oneshot::Sender<()>>,
    bytes: usize,
}

impl Group {
    fn add(&mut self, told: WriterMessage) {
        match told {
            WriterMessage::Keep { worker, number, records } => {
                self.bytes += records.iter().map(|record| record.changes.bytes()).sum::<usize>();
                self.records.extend(records);
                self.stores.insert(worker, number);
            }
            WriterMessage::Say(asker) => self.askers.push(asker),
        }
    }

    /// What waits, as far as there is room for it.
    fn hear(&mut self, all: &Receiver<WriterMessage>) {
        while self.bytes < TOGETHER
            && let Ok(told) = all.try_recv()
        {
            self.add(told);
        }
    }

    fn is_empty(&self) -> bool {
        self.stores.is_empty() && self.askers.is_empty()
    }
}

/// Those who write and wait for a sync, one after the other. Whoever the last one answered writes again at once: the next waits for them,
/// or they would miss it by a moment, and wait for two each time.
#[derive(Debug, Default)]
struct Crowd {
    /// Bytes that all of them write, as far as that is known.
    all: usize,
    /// So many of them are waited for.
    enough: usize,
    /// How long the next sync is put off for them.
    patience: Duration,
    /// So many more are not put off.
    rests: u32,
}

impl Crowd {
    /// Whether the next sync has about all that it can wait for.
    fn is_there(&self, bytes: usize) -> bool {
        self.rests > 0 || bytes >= self.enough
    }

    /// A group was made stable in so long, and others had come by then. `in_vain`: it was put off, and few came.
    fn learn(&mut self, group: usize, others: usize, took: Duration, in_vain: bool) {
        self.rests = if in_vain { IN_VAIN } else { self.rests.saturating_sub(1) };
        self.all = group + others;
        // Of a quick one some are left out: the worker sees to these meanwhile, and would have nothing to do otherwise.
        self.enough = self.all * if took < QUICK { 5 } else { 7 } / 8;
        self.patience = (took * 4).min(LONGEST);
    }
}

impl Archivist {
    fn keep(mut self) {
        // How long the next may take until space is saved. None: there is nothing to save.
        let mut wait = Some(PAUSE);
        loop {
            if self.next.is_empty() {
                match wait.map_or_else(|| self.told.recv().map_err(Into::into), |wait| self.told.recv_timeout(wait)) {
                    Ok(first) => self.next.add(first),
                    Err(RecvTimeoutError::Timeout) => {
                        self.since = (0, 0);
                        let busy = self.node.now().instant.since(self.written) < REST;
                        let more = self.save_space(busy);
                        wait = if more { Some(PAUSE) } else { busy.then_some(REST) };
                        continue;
                    }
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
            let Some(bytes) = self.write() else { return };
            self.written = self.node.now().instant;
            self.since = (self.since.0 + 1, self.since.1 + bytes);
            while self.since.0 >= BUSY.0 || self.since.1 >= BUSY.1 {
                self.since = (0, self.since.1.saturating_sub(BUSY.1));
                if !self.save_space(true) {
                    self.since = (0, 0);
                }
                self.listen();
                if !self.next.is_empty() && self.since.1 < BEHIND {
                    break;
                }
            }
            wait = Some(PAUSE);
        }
    }

    /// What waits, together, and how many bytes that was. None: the archive never takes it, and this process ends.
    fn write(&mut self) -> Option<usize> {
        self.listen();
        let in_vain = self.gather();
        let Group { records, stores, askers, bytes } = std::mem::take(&mut self.next);
        let start = self.node.now().instant;
        if !self.append(records) {
            return None;
        }
        // Before anybody is answered: who comes after that has had a part in this one.
        self.listen();
        if let Some(crowd) = &mut self.crowd {
            crowd.learn(bytes, self.next.bytes, self.node.now().instant.since(start), in_vain);
        }
        for (worker, number) in stores {
            deliver(&self.node.actors().stores[worker], store::Input::Archived(number));
        }
        for asker in askers {
            let _ = asker.send(());
        }
        Some(bytes)
    }

    fn listen(&mut self) {
        self.next.hear(&self.told);
    }

    /// Waits a moment for those who were just answered. True: in vain, for few of them came.
    fn gather(&mut self) -> bool {
        let (start, there) = (self.node.now().instant, self.next.bytes);
        while let Some(crowd) = self.crowd.as_ref().filter(|crowd| !crowd.is_there(self.next.bytes)) {
            let left = crowd.patience.checked_sub(self.node.now().instant.since(start));
            let Some(told) = left.and_then(|left| self.told.recv_timeout(left).ok()) else {
                return (self.next.bytes - there) * 2 < crowd.all - there;
            };
            self.next.add(told);
            self.listen();
        }
        false
    }

    /// Until the archive has taken them. False: it never will, and this process ends.
    fn append(&self, mut records: Vec<Record>) -> bool {
        let mut said = false;
        self.node.archive_works(Some(self.node.now().instant));
        while let Err(error) = if records.is_empty() { Ok(()) } else { self.archive.append(&records) } {
            if let ArchiveError::Damaged { range, .. } = error {
                tracing::error!("{error}; it is written anew");
                // Its store hears this first: then that the rest is stable says nothing of this copy.
                keep_anew(&self.node, range);
                records.retain(|record| record.range != range);
                continue;
            }
            if let ArchiveError::Fenced { range, fence, .. } = error {
                let newest = records.iter().filter(|record| record.range == range).filter_map(|record| record.copy);
                // A try that failed at its very end has stored them all the same.
                if said && newest.map(|copy| copy.epoch).max() == Some(fence) {
                    break;
                }
                self.node.fail(error.to_string());
                return false;
            }
            if !said {
                tracing::error!("{error}; writes wait or slow down until it works again");
                self.node.archive_ails(Some(error.to_string()));
            }
            said = true;
            // What fills the disk may be what it has not folded yet. A fold that is broken off has been in vain.
            while self.save_space(true) {}
            thread::sleep(AGAIN); // not a guess: between two tries
        }
        if said {
            tracing::info!("the archive works again");
            self.node.archive_ails(None);
        }
        self.node.archive_works(None);
        true
    }

    /// A piece of it. Says whether there is more to do.
    fn save_space(&self, busy: bool) -> bool {
        // A disk that stands still does so here as well, and all that waits to be written waits behind it.
        self.node.archive_works(Some(self.node.now().instant));
        let compacted = self.archive.compact(busy);
        self.node.archive_works(None);
        compacted.unwrap_or_else(|error| {
            if let ArchiveError::Damaged { range, .. } = error {
                tracing::error!("{error}; it is written anew");
                keep_anew(&self.node, range);
            } else {
                tracing::debug!("the archive cannot save space: {error}");
            }
            false
        })
    }
}

/// Reads what the archive has of these ranges for the store of this worker, one after the other, while the node does all else. What is
/// damaged is replaced by the copy of another holder. What cannot be read now is tried again when all else is there: an archive that all
/// share is waited for, since a node that ended would lose what its clients have written since; without its own a node ends, and others go on
/// without it, for what it has would be taken for lost.
pub fn recall(node: &Arc<Node>, worker: usize, ranges: Vec<RangeId>) {
    let work = move |node: &Node, archive: &dyn Archive| {
        let (count, start) = (ranges.len(), node.now().instant);
        let (mut left, mut in_vain) = (VecDeque::from(ranges), 0);
        while let Some(range) = left.pop_front() {
            match recall_one(archive, range, node.now().instant) {
                Ok(copy) => {
                    deliver(&node.actors().stores[worker], store::Input::Recalled { range, copy });
                    in_vain = 0;
                }
                Err(error @ (ArchiveError::Unavailable { .. } | ArchiveError::InUse { .. }))
                    if node.settings.archive.is_shared() || in_vain < left.len().min(IN_A_ROW) =>
                {
                    tracing::error!("range {range} waits for what the archive has of it: {error}");
                    left.push_back(range);
                    in_vain += 1;
                }
                Err(error) => return node.fail(format!("cannot go on without the archive: {error}")),
            }
        }
        tracing::info!("{count} ranges were read from the archive in {:.1?}", node.now().instant.since(start));
    };
    if beside(node, "recall", work).is_err() {
        node.fail("no thread can be had to read the archive");
    }
}

/// None: what there is cannot be used.
fn recall_one(
    archive: &dyn Archive,
    range: RangeId,
    now: Instant,
) -> Result<Option<Box<(Archived, Keyspace)>>, ArchiveError> {
    match patiently(|| read(now, |each| archive.read(range, each))) {
        Ok(copy) => Ok(Some(Box::new(copy))),
        Err(ArchiveError::Missing(_)) => Ok(None),
        Err(error @ ArchiveError::Damaged { .. }) => {
            tracing::error!("{error}; it is not used, and replaced by the copy of another holder");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Asks an archive that may not work just now a few times.
pub fn patiently<T>(mut ask: impl FnMut() -> Result<T, ArchiveError>) -> Result<T, ArchiveError> {
    for _ in 0..TRIES {
        match ask() {
            Err(ArchiveError::Unavailable { .. } | ArchiveError::InUse { .. }) => thread::sleep(AGAIN), // not a guess: between two tries
            other => return other,
        }
    }
    ask()
}

/// A copy, out of the changes that make it. Its keys count as written `now`: no archive knows when they were used.
///
/// # Errors
/// Those of whoever hands them over.
pub fn read(
    now: Instant,
    hand_over: impl FnOnce(&mut dyn FnMut(Vec<Change>)) -> Result<Archived, ArchiveError>,
) -> Result<(Archived, Keyspace), ArchiveError> {
    let mut keyspace = Keyspace::new();
    keyspace.tick(now.seconds());
    let archived = hand_over(&mut |changes| {
        changes.iter().for_each(|change| keyspace.apply(change));
    })?;
    Ok((archived, keyspace))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use bytes::Bytes;

    use super::*;
    use crate::archive::Memory;
    use crate::messages::chain::Value;
    use crate::types::Epoch;

    /// An archive that cannot be read so many times.
    #[derive(Debug, Default)]
    struct Busy {
        kept: Memory,
        refuses: AtomicU32,
    }

    impl Busy {
        fn is_there(&self) -> Result<(), ArchiveError> {
            let refuses = self.refuses.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
            let (place, cause) = ("here".to_owned(), "too many open files".to_owned());
            refuses.map_or(Ok(()), |_| Err(ArchiveError::Unavailable { place, cause }))
        }
    }

    impl Archive for Busy {
        fn append(&self, records: &[Record]) -> Result<(), ArchiveError> {
            self.kept.append(records)
        }

        fn ranges(&self) -> Result<BTreeMap<RangeId, Archived>, ArchiveError> {
            self.is_there().and_then(|()| self.kept.ranges())
        }

        fn read(&self, range: RangeId, each: &mut dyn FnMut(Vec<Change>)) -> Result<Archived, ArchiveError> {
            self.is_there().and_then(|()| self.kept.read(range, each))
        }

        fn fence(&self, range: RangeId, epoch: Epoch) -> Result<(), ArchiveError> {
            self.kept.fence(range, epoch)
        }

        fn compact(&self, busy: bool) -> Result<bool, ArchiveError> {
            self.kept.compact(busy)
        }

        fn check(&self) -> Result<Vec<(RangeId, String)>, ArchiveError> {
            self.kept.check()
        }
    }

    #[test]
    fn a_sync_waits_for_those_whom_the_last_one_answered() {
        let mut crowd = Crowd::default();
        assert!(crowd.is_there(0), "nobody is known");
        // Two halves take turns, until one waits for the other.
        let ms = Duration::from_millis(1);
        crowd.learn(32, 32, ms, false);
        assert!(!crowd.is_there(50) && crowd.is_there(60));
        crowd.learn(32, 32, ms / 5, false);
        assert!(!crowd.is_there(32) && crowd.is_there(40));
        assert_eq!(crowd.patience, ms * 4 / 5);
        crowd.learn(64, 0, ms * 9, false);
        assert!(!crowd.is_there(32) && crowd.is_there(64));
        assert_eq!(crowd.patience, LONGEST);
        // Some have gone: that costs one wait in many.
        crowd.learn(32, 0, ms, true);
        for _ in 0..IN_VAIN {
            assert!(crowd.is_there(1));
            crowd.learn(1, 8, ms, false);
        }
        assert!(!crowd.is_there(1) && crowd.is_there(8));
    }

    #[test]
    fn no_more_is_made_stable_together_than_an_archive_takes() {
        let (sender, told) = channel();
        let value = Value { data: Bytes::from(vec![0; TOGETHER / 4]), expires_ms: None };
        for number in 1..=10 {
            let changes = vec![Change::Put(Bytes::from_static(b"large"), value.clone())].into();
            let records = vec![Record { range: RangeId(0), copy: None, changes }];
            sender.send(WriterMessage::Keep { worker: 0, number, records }).unwrap();
        }
        let groups = std::iter::from_fn(|| {
            let mut group = Group::default();
            group.hear(&told);
            group.stores.remove(&0)
        });
        assert_eq!(groups.collect::<Vec<_>>(), [4, 8, 10]);
    }

    #[test]
    fn an_archive_that_cannot_be_read_for_a_moment_is_not_forgotten() {
        let (archive, range) = (Busy::default(), RangeId(3));
        let copy = Archived { epoch: Epoch(1), whole: true, ..Archived::default() };
        let value = Value { data: Bytes::from_static(b"blue"), expires_ms: None };
        let changes = vec![Change::Put(Bytes::from_static(b"color"), value)];
        archive.append(&[Record { range, copy: Some(copy), changes: changes.into() }]).unwrap();

        archive.refuses.store(3, Ordering::Relaxed);
        let now = Instant(0) + Duration::from_secs(5_000);
        let (archived, mut keyspace) = *recall_one(&archive, range, now).unwrap().expect("it can be used");
        assert_eq!((archived, keyspace.len()), (copy, 1));
        keyspace.tick(now.seconds() + 3);
        assert_eq!(keyspace.usage(b"color").map(|key| key.idle), Some(3));

        // One that does not come back is no empty one.
        archive.refuses.store(u32::MAX, Ordering::Relaxed);
        assert!(matches!(recall_one(&archive, range, now), Err(ArchiveError::Unavailable { .. })));
        assert_eq!(archive.kept.ranges().unwrap(), BTreeMap::from([(range, copy)]));
    }
}
