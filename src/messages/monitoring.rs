//! The reports that one node asks of another, for operators.

use serde::{Deserialize, Serialize};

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
