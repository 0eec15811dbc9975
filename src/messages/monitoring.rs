//! Messages between nodes that serve operators only. Any of them may be lost. They need feature level 7.

use serde::{Deserialize, Serialize};

use crate::events::Observations;

/// Sent on the control lane.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MonitoringMessage {
    /// To the commander: add these events to the history. Repeated until the history has them.
    Observed(Observations),
    /// To any node: send a report for a client of the sender.
    Request {
        /// Identifies the request at the sender.
        id: u64,
        /// The report to send.
        request: ReportRequest,
    },
    /// The reply to a request.
    Report {
        /// The id of the request.
        id: u64,
        /// The report as JSON, in which a newer node may add fields.
        json: String,
    },
}

/// The reports of [`crate::activity`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReportRequest {
    /// The node's counters and gauges.
    Activity,
    /// The newest entries of its slow log.
    SlowCommands {
        /// The most entries to report.
        count: u16,
    },
    /// Its most used and its largest keys.
    Keys {
        /// The most keys to report of each sort.
        count: u16,
        /// Whether to scan for large keys even if a recent result exists.
        rescan: bool,
    },
}
