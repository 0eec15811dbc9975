//! The state machines of the control plane.

pub use keyval_control::deprecated::chronicle;

/// The Raft state machine that records the roster and the replicas of each range.
pub mod dictionary {
    pub use keyval_control::deprecated::dictionary::{Gone, LEAP, Tally, is_leap, may_assign, part_words};
    pub use keyval_control::dictionary::{
        Dictionary, FeatureLevelTooLow, RemovedNode, ReplicaCounts, TAKE_OVER_JUMP, check_placement_overrides,
        decode_snapshot, describe_weight_and_zone, encode_snapshot, spans_take_over,
    };

    /// The limits of the stored scripts and function libraries.
    pub mod scripts {
        pub use keyval_control::dictionary::scripts::{CACHED, LIBRARIES, LOADED, Quota};
        #[doc(hidden)]
        pub use keyval_control::dictionary::scripts::{EvictionRisk, is_loaded};
    }
}

/// Raft: elects the commander and replicates the log that builds the dictionary.
pub mod election {
    pub use keyval_control::deprecated::election::{Input, founding};
    pub use keyval_control::election::{Config, Effect, Election, Proposed, Published, founding_save};
}

/// The events that a node shows to operators.
pub mod event_log {
    pub use keyval_control::event_log::{DEFAULT_CAPACITY, EventLog, RecordedEvent, UnrecordedEvent};
}

/// Heartbeats, leases and failure detection.
pub mod heartbeat {
    pub use keyval_control::deprecated::heartbeat::{Effect, Input};
    pub use keyval_control::heartbeat::{Adoption, Clocks, Heartbeat, Lease, Leases, describe_skew};
}

/// How a node finds or founds a mesh.
pub mod joining {
    pub use keyval_control::joining::{Effect, Input, Joining};
}

/// Manages the roster and decides which drones replicate each range.
pub mod ownership {
    pub use keyval_control::deprecated::ownership::{Effect, Input};
    #[doc(hidden)]
    pub use keyval_control::ownership::CHANGEABLE;
    pub use keyval_control::ownership::Ownership;
}

/// Which drones should hold which ranges.
pub mod placement {
    pub use keyval_control::deprecated::placement::Present;
    pub use keyval_control::placement::{CurrentReplicas, Drone, PlacementInput, plan};
}
