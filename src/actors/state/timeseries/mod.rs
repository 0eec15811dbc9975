//! A day of every node's load, for the console's charts. `control::timeseries` samples, shares and saves it.
//!
//! Each node keeps the series of all nodes, so that a series outlives its node. Every number of a [`Point`] only grows while its slot
//! is open, so two copies merge by taking the larger of each number. Copies therefore agree whatever the order or repetition of messages.

mod chart;
mod point;
mod store;
#[cfg(test)]
mod tests;

use std::sync::{Mutex, OnceLock};

use keyval_types::NodeId;
use tokio::sync::mpsc::Sender;

use crate::actors::state::health::Latest;

pub use chart::{Chart, Window};
pub use point::{Gauge, Point, Rate};
pub use store::{Batch, BlockKey, DAY_MS, SAMPLE_INTERVAL_MS, Store};

/// The id of a `MonitoringMessage::Report` that answers no request, and holds a message about time series.
pub const TIMESERIES_MESSAGE_ID: u64 = u64::MAX - 600;

/// A node's samples and questions take a tenth of this.
const MAX_MESSAGE_BYTES: usize = 16 << 10;

#[derive(Default)]
pub struct NodeTimeseries {
    /// The control thread must not wait for this lock.
    pub store: Mutex<Store>,
    pub disk: Latest<DiskUsage>,
    /// Takes each message in JSON, with its sender, once the node belongs to a mesh. They are parsed off the control thread.
    pub inbox: OnceLock<Sender<(NodeId, String)>>,
}

/// The file system that holds the archive, or else the data directory. All zero until it is measured.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskUsage {
    /// Includes the space that is reserved for root, which the node cannot use.
    pub used_bytes: u64,
    pub total_bytes: u64,
    pub archive_bytes: u64,
}

impl NodeTimeseries {
    /// Queues a peer's message. Returns false if it was dropped.
    pub fn offer(&self, from: NodeId, json: String) -> bool {
        json.len() <= MAX_MESSAGE_BYTES && self.inbox.get().is_some_and(|inbox| inbox.try_send((from, json)).is_ok())
    }
}
