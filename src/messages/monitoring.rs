//! Messages between nodes that serve operators only. Any of them may be lost. They need feature level 7.

use serde::{Deserialize, Serialize};

use crate::events::Observations;

/// Events and statistics for operators, sent over the control connection between two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MonitoringMessage {
    /// To the commander: add these events to the history. Repeated until the history has them.
    Observed(Observations),
    /// Asks the receiver for its statistics, which a client of the sender has requested (`MESH TOP`, `SLOWLOG` or `HOTKEYS`).
    Request {
        /// Identifies the request at the sender.
        id: u64,
        /// Which report the receiver should send back.
        request: ReportRequest,
    },
    /// A node's statistics, in reply to `Request`.
    Report {
        /// The id of the request.
        id: u64,
        /// The report as JSON, in which a newer node may add fields.
        json: String,
    },
}

/// Which of the reports in [`crate::activity`] a node is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReportRequest {
    /// The node's counters and gauges.
    Activity,
    /// The newest entries of the node's slow log.
    SlowCommands {
        /// The most entries to report.
        count: u16,
    },
    /// The node's most used keys and its largest keys.
    Keys {
        /// The maximum length of each of the two lists, most used and largest keys.
        count: u16,
        /// Whether to scan for large keys even if a recent result exists.
        rescan: bool,
    },
}
