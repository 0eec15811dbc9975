//! What a session needs to record commands for `INFO commandstats`, `SLOWLOG`, `COMMANDLOG`, `LATENCY` and `MONITOR`.
//!
//! The node measures and stores. A handler sees a copy in [`NodeStats`](crate::view::NodeStats).

mod command_id;
mod excerpt;
mod monitor;
mod outcome;
mod redaction;

pub use command_id::{CommandId, max_cheap_arguments};
pub use excerpt::Excerpt;
pub use keyval_messages::statistics::{Config, LogLimits, Percentiles};
pub use monitor::monitor_line;
pub use outcome::{Outcome, ReplyKind, error_code, reply_bytes, request_bytes};

pub use crate::clearance::public_error_counts;
pub use crate::measurements::{
    BUCKETS, CommandLog, CommandStats, Histogram, LatencyEvent, LatencyEvents, LogEntry, LogKind,
};
