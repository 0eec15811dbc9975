//! The state machines of the control plane.

pub use keyval_control::deprecated::chronicle;
pub use keyval_control::{dictionary, election, event_log, heartbeat, joining, ownership, placement};
