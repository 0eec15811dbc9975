//! The pure state machines that decide what the mesh does.

mod control;

pub use self::control::*;
pub use keyval_control::deprecated::Machine;
pub use keyval_store::deprecated::door;

/// One replica of one range.
pub mod chain {
    pub use keyval_store::chain::{
        Archiving, FULL, FULL_LEVEL, Gone, Inspect, Limits, Progress, RECEIPT_LIFETIME, RemovedKeys, ReplicaSnapshot,
        ScriptJob, Told, TransferCounters, Transfers, Written, key_count_request, kill_request, place_in, position_in,
    };
}

/// Routes each client command to the head of its range, and returns the reply.
pub mod router {
    pub use keyval_store::deprecated::router::{Effect, Input};
    pub use keyval_store::router::{Config, Router};
}

/// The replicas of one worker thread.
pub mod store {
    pub use keyval_store::deprecated::store_io::{Effect, Input, Outcomes};
    pub use keyval_store::store::{
        Archiving, Config, FULL, FULL_LEVEL, GROUP, Gone, Group, Inspect, KeyLocation, Limits, Lookup, PREFETCH_GROUP,
        Progress, RECEIPT_LIFETIME, RemovedKeys, ReplicaSnapshot, ScriptJob, Store, Told, TransferCounters, Transfers,
        Way, Written, kill_request,
    };
}
