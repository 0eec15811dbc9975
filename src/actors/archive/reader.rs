//! Reads the archive on background threads: loads ranges at startup, recovers lost ranges, and checks integrity.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::thread;

use keyval_engine::keyspace::Keyspace;
use keyval_engine::keyspace::compression::Loader;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::chain::Change;
use keyval_messages::status::{ArchiveCheck, ArchiveDamage};
use keyval_storage::archive::{Archive, ArchiveError};
use keyval_storage::ring::Rings;
use keyval_store::store::{self, Replay};
use keyval_types::{CompressionMode, Instant, RangeId};
use rustix::process::nice;
use tokio::sync::oneshot;

use super::writer::{RETRY_DELAY, rewrite_range};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::sync::lock;
use crate::actors::state::node::Node;

/// How many times `with_retries` retries an unavailable archive.
const MAX_RETRIES: u32 = 20;

/// This many unreadable ranges in a row indicate a failed disk rather than local damage.
const MAX_CONSECUTIVE_FAILURES: usize = 3;

/// The nice value of the thread that checks the archive, so that clients come first. It gives it about
/// a tenth of a contended CPU. Loading keeps the normal priority, because shards wait for it.
const CHECK_NICENESS: i32 = 10;

/// Checks the whole archive while writes continue, and rewrites damaged ranges. Returns `None` without an archive.
pub fn check(node: &Arc<Node>) -> Option<oneshot::Receiver<Result<ArchiveCheck, String>>> {
    let handle = node.archive()?;
    let (answer, result) = oneshot::channel();
    if handle.is_checking.swap(true, Ordering::SeqCst) {
        let _ = answer.send(Err("an archive check is already running; try again when it has finished".into()));
        return Some(result);
    }
    let work = move |node: &Node, archive: &dyn Archive| {
        let _ = nice(CHECK_NICENESS); // affects only this thread; failure is harmless
        let checked = check_all(archive).map_err(|error| error.to_string());
        for damage in checked.iter().flat_map(|checked| &checked.damaged) {
            tracing::error!(
                "range {} is damaged in the archive: {}; rewriting it from memory",
                damage.range,
                damage.what
            );
            rewrite_range(node, RangeId(damage.range));
        }
        node.archive().expect("checked above").is_checking.store(false, Ordering::SeqCst);
        let _ = answer.send(checked);
    };
    // If no thread can be spawned, the sender is dropped and the caller receives an error.
    if spawn_reader(node, "check", work).is_err() {
        handle.is_checking.store(false, Ordering::SeqCst);
    }
    Some(result)
}

/// Runs `read` on a thread of its own. The last reader to finish lets the archive release its resources.
fn spawn_reader(
    node: &Arc<Node>,
    name: &str,
    read: impl FnOnce(&Node, &dyn Archive) + Send + 'static,
) -> io::Result<()> {
    let Some(handle) = node.archive() else { return Ok(()) };
    let shared = node.clone();
    let work = move || {
        let handle = shared.archive().expect("checked above");
        read(&shared, &*handle.backend);
        if handle.readers.fetch_sub(1, Ordering::SeqCst) == 1 {
            handle.backend.rest();
        }
    };
    handle.readers.fetch_add(1, Ordering::SeqCst);
    let spawned = thread::Builder::new().name(name.into()).spawn(work);
    if spawned.is_err() {
        handle.readers.fetch_sub(1, Ordering::SeqCst);
    }
    spawned.map(drop)
}

fn check_all(archive: &dyn Archive) -> Result<ArchiveCheck, ArchiveError> {
    let damage = |(range, what): (RangeId, String)| ArchiveDamage { range: range.0, what };
    Ok(ArchiveCheck {
        archives: true,
        ranges: archive.ranges()?.len(),
        bytes: archive.volume().stored,
        damaged: archive.check()?.into_iter().map(damage).collect(),
    })
}

/// Recovers ranges that have no replica left from the shared archive, for the store of `worker`. Retries an unavailable
/// archive forever, because giving up would lose the data.
pub fn recover(node: &Arc<Node>, worker: usize, lookups: Vec<store::Lookup>) {
    let work = move |node: &Node, archive: &dyn Archive| {
        let mut builder = Builder::default();
        for store::Lookup { range, epoch, after } in lookups {
            builder.follow(node, archive);
            let copy = loop {
                match builder.build(range, node.now().instant, |each| archive.read_any(range, after, each)) {
                    Ok(copy) => break Some(Box::new(copy)),
                    Err(ArchiveError::Missing(_)) => break None,
                    Err(error @ ArchiveError::Damaged { .. }) => {
                        tracing::error!("{error}; the range has no other replica");
                        break None;
                    }
                    Err(error) => {
                        tracing::debug!("range {range} is waiting for the archive: {error}");
                        thread::sleep(RETRY_DELAY); // deliberate delay: before a retry
                    }
                }
            };
            deliver(&node.actors().stores[worker], store::Input::Salvaged { range, epoch, copy });
        }
    };
    if spawn_reader(node, "recover", work).is_err() {
        node.fail("cannot spawn a thread to read the archive");
    }
}

/// Loads ranges one by one for the store of `worker`, while the node is already serving.
///
/// A damaged range is skipped and later copied from another replica. An unavailable range is retried after the others.
/// A shared archive is retried forever, because exiting would lose the writes since startup. If a local archive stays
/// unavailable, the node exits, so that its data is not mistaken for lost.
pub fn load(node: &Arc<Node>, worker: usize, ranges: Vec<RangeId>) {
    // A recovery asks again for ranges that were cancelled.
    if let Some(handle) = node.archive() {
        let mut cancelled = handle.cancelled_loads.lock().unwrap_or_else(PoisonError::into_inner);
        ranges.iter().for_each(|range| _ = cancelled.remove(range));
    }
    let work = move |node: &Node, archive: &dyn Archive| {
        let start = node.now().instant;
        let mut builder = Builder::default();
        let mut count = ranges.len();
        let (mut left, mut failures) = (VecDeque::from(ranges), 0);
        while let Some(range) = left.pop_front() {
            if is_cancelled(node, range) {
                count -= 1;
                continue;
            }
            builder.follow(node, archive);
            let replay = node.archive().and_then(|handle| lock(&handle.replay).clone()).unwrap_or_default();
            match load_range(&mut builder, (archive, &replay), range, node.now().instant) {
                Ok(copy) => {
                    deliver(&node.actors().stores[worker], store::Input::Recalled { range, copy });
                    failures = 0;
                }
                Err(error @ (ArchiveError::Unavailable { .. } | ArchiveError::InUse { .. }))
                    if node.settings.archive.is_shared() || failures < left.len().min(MAX_CONSECUTIVE_FAILURES) =>
                {
                    tracing::error!("cannot load range {range} from the archive, will retry: {error}");
                    left.push_back(range);
                    failures += 1;
                }
                Err(error) => return node.fail(format!("cannot continue without the archive: {error}")),
            }
        }
        tracing::info!("loaded {count} ranges from the archive in {:.1?}", node.now().instant.since(start));
    };
    if spawn_reader(node, "load", work).is_err() {
        node.fail("cannot spawn a thread to read the archive");
    }
}

/// Makes [`load`] skip these ranges.
pub fn cancel_loads(node: &Node, ranges: Vec<RangeId>) {
    let Some(handle) = node.archive() else { return };
    tracing::debug!("{} ranges of the archive are obsolete, and are copied from another replica", ranges.len());
    handle.cancelled_loads.lock().unwrap_or_else(PoisonError::into_inner).extend(ranges);
}

fn is_cancelled(node: &Node, range: RangeId) -> bool {
    let Some(handle) = node.archive() else { return false };
    handle.cancelled_loads.lock().unwrap_or_else(PoisonError::into_inner).contains(&range)
}

/// Returns `None` if the range is missing or damaged.
fn load_range(
    builder: &mut Builder,
    (archive, replay): (&dyn Archive, &Replay),
    range: RangeId,
    now: Instant,
) -> Result<Option<Box<(ArchivedCopy, Keyspace)>>, ArchiveError> {
    match with_retries(|| builder.build(range, now, |each| read(archive, replay, range, each))) {
        Ok(copy) => Ok(Some(Box::new(copy))),
        Err(ArchiveError::Missing(_)) => Ok(None),
        Err(error @ ArchiveError::Damaged { .. }) => {
            tracing::error!("{error}; the range will be copied from another replica");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Reads a copy, with those writes from the rings that the archive does not have yet.
pub fn read(
    archive: &dyn Archive,
    replay: &Replay,
    range: RangeId,
    each: &mut dyn FnMut(Vec<Change>),
) -> Result<ArchivedCopy, ArchiveError> {
    let archived = archive.read(range, each)?;
    Ok(replay.complete(range, archived, each))
}

/// Lists the archive's copies, and finds the writes that only the rings have.
pub fn replay(archive: &dyn Archive, rings: &Rings) -> Result<Replay, String> {
    let mut replay = Replay::new(with_retries(|| archive.ranges()).map_err(|error| error.to_string())?);
    rings
        .read(|ring| replay.add_ring(ring, rings.salt()))
        .map_err(|error| format!("cannot read the archive's rings: {error}"))?;
    Ok(replay)
}

/// Retries an operation a bounded number of times while the archive is unavailable.
pub fn with_retries<T>(mut attempt: impl FnMut() -> Result<T, ArchiveError>) -> Result<T, ArchiveError> {
    for _ in 0..MAX_RETRIES {
        match attempt() {
            Err(ArchiveError::Unavailable { .. } | ArchiveError::InUse { .. }) => thread::sleep(RETRY_DELAY), // deliberate delay: before a retry
            other => return other,
        }
    }
    attempt()
}

/// Builds keyspaces from archived changes. By default they stay plain.
#[derive(Debug, Default)]
pub struct Builder {
    loader: Option<Loader>,
    sharded_ranges: usize,
}

impl Builder {
    /// Compresses the ranges if the archive could fill half of the node's memory. The store makes them
    /// plain again if that was not needed. Call it for each range, because the node may learn the mesh's
    /// settings only while it loads.
    fn follow(&mut self, node: &Node, archive: &dyn Archive) {
        let dictionary = node.published().map(|published| published.dictionary.clone());
        let mesh_wide = dictionary.as_ref().and_then(|dictionary| dictionary.config.max_memory);
        let limit = match mesh_wide.unwrap_or(node.settings.memory.max as u64) {
            0 => node.settings.container_share().map_or(u64::MAX, |bytes| bytes as u64),
            bytes => bytes,
        };
        // A shared archive does not know how much of it is this node's.
        let may_fill =
            if node.settings.archive.is_shared() { limit < u64::MAX } else { archive.volume().stored >= limit / 2 };
        let compresses = match node.settings.compression() {
            CompressionMode::Auto => may_fill,
            CompressionMode::Always => true,
            CompressionMode::Off => false,
        };
        self.sharded_ranges =
            dictionary.map_or(usize::from(node.settings.mesh.ranges), |dictionary| dictionary.sharded_ranges());
        self.loader = compresses.then(|| self.loader.take().unwrap_or_default());
    }

    /// Keys count as last used `now`, since access times are not archived.
    pub fn build(
        &mut self,
        range: RangeId,
        now: Instant,
        read_changes: impl FnOnce(&mut dyn FnMut(Vec<Change>)) -> Result<ArchivedCopy, ArchiveError>,
    ) -> Result<(ArchivedCopy, Keyspace), ArchiveError> {
        let database = range.pinned_database(self.sharded_ranges).unwrap_or_default();
        let mut keyspace = Keyspace::new();
        keyspace.tick(now.seconds());
        let archived = read_changes(&mut |changes| {
            changes.iter().for_each(|change| keyspace.apply(change));
            if let Some(loader) = &mut self.loader {
                loader.advance(database, &mut keyspace);
            }
        })?;
        if let Some(loader) = &mut self.loader {
            loader.finish(database, &mut keyspace);
        }
        Ok((archived, keyspace))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::atomic::AtomicU32;
    use std::time::Duration;

    use bytes::Bytes;
    use keyval_messages::archive::Record;
    use keyval_messages::chain::Value;
    use keyval_storage::archive::Memory;
    use keyval_types::Epoch;

    use super::*;

    /// An archive whose first reads fail.
    #[derive(Debug, Default)]
    struct Flaky {
        inner: Memory,
        failures_left: AtomicU32,
    }

    impl Flaky {
        fn check_available(&self) -> Result<(), ArchiveError> {
            let failures_left =
                self.failures_left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
            let (place, cause) = ("here".to_owned(), "too many open files".to_owned());
            failures_left.map_or(Ok(()), |_| Err(ArchiveError::Unavailable { place, cause }))
        }
    }

    impl Archive for Flaky {
        fn append(&self, records: &[Record]) -> Result<(), ArchiveError> {
            self.inner.append(records)
        }

        fn ranges(&self) -> Result<BTreeMap<RangeId, ArchivedCopy>, ArchiveError> {
            self.check_available().and_then(|()| self.inner.ranges())
        }

        fn read(&self, range: RangeId, each: &mut dyn FnMut(Vec<Change>)) -> Result<ArchivedCopy, ArchiveError> {
            self.check_available().and_then(|()| self.inner.read(range, each))
        }

        fn fence(&self, range: RangeId, epoch: Epoch) -> Result<(), ArchiveError> {
            self.inner.fence(range, epoch)
        }

        fn compact(&self, busy: bool) -> Result<bool, ArchiveError> {
            self.inner.compact(busy)
        }

        fn check(&self) -> Result<Vec<(RangeId, String)>, ArchiveError> {
            self.inner.check()
        }
    }

    #[test]
    fn a_briefly_unavailable_archive_is_not_treated_as_empty() {
        let (archive, range) = (Flaky::default(), RangeId(3));
        let copy = ArchivedCopy { epoch: Epoch(1), whole: true, ..ArchivedCopy::default() };
        let value = Value { data: Bytes::from_static(b"blue"), expires_ms: None };
        let changes = vec![Change::Put(Bytes::from_static(b"color"), value)];
        archive.append(&[Record { range, copy: Some(copy), changes: changes.into() }]).unwrap();

        archive.failures_left.store(3, Ordering::Relaxed);
        let now = Instant(0) + Duration::from_secs(5_000);
        let (archived, mut keyspace) = *load_range(&mut Builder::default(), (&archive, &Replay::default()), range, now)
            .unwrap()
            .expect("the range is intact");
        assert_eq!((archived, keyspace.len()), (copy, 1));
        keyspace.tick(now.seconds() + 3);
        assert_eq!(keyspace.usage(b"color").map(|key| key.idle), Some(3));

        // An archive that stays unavailable is an error, not an empty archive.
        archive.failures_left.store(u32::MAX, Ordering::Relaxed);
        assert!(matches!(
            load_range(&mut Builder::default(), (&archive, &Replay::default()), range, now),
            Err(ArchiveError::Unavailable { .. })
        ));
        assert_eq!(archive.inner.ranges().unwrap(), BTreeMap::from([(range, copy)]));
    }
}
