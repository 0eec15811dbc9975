//! What the dictionary stores of scheduled backups. `keyval_control::backups` has the protocol.

mod schedule;
mod state;

use std::time::{Duration, UNIX_EPOCH};

use keyval_types::time_text;

pub use keyval_messages::node::backup_change::{Attempt, BackupChange, Completed, Failure, Plan};
pub use schedule::{Schedule, TimeZone};
pub use state::Backups;

/// The last second that RFC 3339 can express.
const MAX_TIME_MS: u64 = 253_402_300_799_000;

/// Unix milliseconds as an RFC 3339 time.
pub fn describe_time(wall_ms: u64) -> String {
    time_text::format_time(UNIX_EPOCH + Duration::from_millis(wall_ms.min(MAX_TIME_MS)))
}

/// Milliseconds in their two largest units, as in `3h 5m`.
pub fn describe_span(ms: u64) -> String {
    let rounded = if ms < 1000 { ms } else { ms - ms % 1000 };
    let text = time_text::format_duration(Duration::from_millis(rounded));
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}
