//! The node's handle on its archive and on the thread that writes it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

use keyval_messages::archive::Record;
use keyval_storage::archive::Archive;
use keyval_types::RangeId;
use tokio::sync::oneshot;

/// A request to the archive writer.
#[derive(Debug)]
pub enum WriterMessage {
    /// Makes records durable, then acknowledges `number` to the store of `worker`.
    Append { worker: usize, number: u64, records: Vec<Record> },
    /// Replies once all earlier records are durable.
    Flush(oneshot::Sender<()>),
}

pub struct ArchiveHandle {
    pub backend: Arc<dyn Archive>,
    pub writer: Sender<WriterMessage>,
    /// Whether an integrity check is running.
    pub is_checking: AtomicBool,
    /// The number of threads that are reading the archive.
    pub readers: AtomicUsize,
    /// The ranges that the loading threads skip, because they are copied from another node.
    pub cancelled_loads: Mutex<BTreeSet<RangeId>>,
}

impl ArchiveHandle {
    /// Returns the handle and the queue of the writer thread.
    pub fn new(backend: Arc<dyn Archive>) -> (Self, Receiver<WriterMessage>) {
        let (writer, queue) = channel();
        let handle = Self {
            backend,
            writer,
            is_checking: AtomicBool::new(false),
            readers: AtomicUsize::new(0),
            cancelled_loads: Mutex::default(),
        };
        (handle, queue)
    }
}
