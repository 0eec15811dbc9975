//! The node's handle on its archive and on the thread that writes it.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, OnceLock};

use keyval_messages::archive::Record;
use keyval_storage::archive::Archive;
use keyval_storage::ring::Rings;
use keyval_store::store::Replay;
use keyval_types::{Incarnation, RangeId};
use tokio::sync::oneshot;

/// A request to the archive writer.
#[derive(Debug)]
pub enum WriterMessage {
    /// Makes records durable, then acknowledges `number` to the store of `worker`. With `is_awaited`, clients wait for that.
    Append { worker: usize, number: u64, records: Vec<Record>, is_awaited: bool },
    /// Replies once all earlier records are durable.
    Flush(oneshot::Sender<()>),
}

/// A node's archive as it is found at startup.
#[derive(Debug)]
pub struct OpenedArchive {
    pub backend: Arc<dyn Archive>,
    pub rings: Rings,
    pub intact_since: Incarnation,
    /// The archive's copies, with the writes from the rings.
    pub replay: Arc<Replay>,
}

pub struct ArchiveHandle {
    pub backend: Arc<dyn Archive>,
    pub writer: Sender<WriterMessage>,
    pub rings: Rings,
    /// The node has every write that this incarnation and the later ones have acknowledged.
    pub intact_since: Incarnation,
    /// The writes from the rings, until the archive has them.
    pub replay: Mutex<Option<Arc<Replay>>>,
    /// Each worker's ring, once it may be written.
    pub ring_files: OnceLock<Vec<File>>,
    /// Whether an integrity check is running.
    pub is_checking: AtomicBool,
    /// The number of threads that are reading the archive.
    pub readers: AtomicUsize,
    /// The ranges that the loading threads skip, because they are copied from another node.
    pub cancelled_loads: Mutex<BTreeSet<RangeId>>,
}

impl ArchiveHandle {
    /// Returns the handle and the queue of the writer thread.
    pub fn new(
        OpenedArchive { backend, rings, intact_since, replay }: OpenedArchive,
    ) -> (Self, Receiver<WriterMessage>) {
        let (writer, queue) = channel();
        let handle = Self {
            backend,
            writer,
            rings,
            intact_since,
            replay: Mutex::new(Some(replay)),
            ring_files: OnceLock::new(),
            is_checking: AtomicBool::new(false),
            readers: AtomicUsize::new(0),
            cancelled_loads: Mutex::default(),
        };
        (handle, queue)
    }
}
