//! A day of every node's load, for the console's charts. `control::timeseries` samples, shares and saves it.
//!
//! Each node keeps the series of all nodes, so that a series outlives its node. Every number of a [`Point`] only grows while its slot
//! is open, so two copies merge by taking the larger of each number. Copies therefore agree whatever the order or repetition of messages.

mod chart;
mod store;
#[cfg(test)]
mod tests;

use std::sync::{Mutex, OnceLock};

use keyval_messages::node::timeseries::TimeseriesRequest;
use keyval_wire::codec;
use tokio::sync::mpsc::Sender;

use crate::actors::state::health::Latest;
use crate::actors::state::messages::Caller;

pub use chart::{Chart, Window};
pub use keyval_messages::node::timeseries::{BlockKey, DAY_MS, Gauge, Point, PointBatch, Rate, SAMPLE_INTERVAL_MS};
pub use store::Store;

/// A node's samples and requests take a tenth of this.
const MAX_MESSAGE_BYTES: usize = 16 << 10;

#[derive(Default)]
pub struct NodeTimeseries {
    /// The control thread must not wait for this lock.
    pub store: Mutex<Store>,
    pub disk: Latest<DiskUsage>,
    /// Set once the node belongs to a mesh.
    pub inbox: OnceLock<Sender<TimeseriesInput>>,
}

/// What a peer has sent about time series.
pub enum TimeseriesInput {
    Samples(PointBatch),
    Request(Caller, TimeseriesRequest),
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
    pub fn offer(&self, input: TimeseriesInput) -> bool {
        let encoded = match &input {
            TimeseriesInput::Samples(batch) => codec::encode(batch),
            TimeseriesInput::Request(_, request) => codec::encode(request),
        };
        encoded.len() <= MAX_MESSAGE_BYTES && self.inbox.get().is_some_and(|inbox| inbox.try_send(input).is_ok())
    }
}
