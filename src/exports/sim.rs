//! The deterministic simulator: it runs the production state machines on a simulated network, disks
//! and clocks.

/// A simulated archive of a node's replicas.
pub mod archive {
    pub use keyval_sim::archive::Archive;
}

/// The invariants of a simulation run.
pub mod checker {
    pub use keyval_sim::checker::{
        Acknowledged, Anew, AnnouncedEntry, Announcements, ArchiveWindow, Archives, Asked, AuthorizedReplies, Balanced,
        Bounded, Call, CallOutcome, Came, Checker, Checkers, Clash, CollectionCall, Collections, Complete,
        Contradiction, Copied, Counted, CounterConflict, Counters, DurablePromises, EqualCopies, EqualReplicas, Fact,
        FreshGeneration, Increment, Indexes, KEY_A, KEY_B, Kind, LawfulAnswers, ListAccess, ListOutcome,
        ListTransaction, Losses, Monotonic, NeverBack, ObjectCommand, Objects, OneActiveHead, OneAnswerer,
        OneCommander, Operation, Pops, QueueEvent, Readers, Registers, ReplicaView, SameDictionary, SameHistory,
        SameLog, Serializable, Shares, StableWords, ValidChains, View, Violation, Window, find_divergence,
        find_imbalance, judge_counter, judge_register, unequal, uneven,
    };
}

/// Simulated clients that generate load and record histories for the `checker` module.
pub mod client {
    pub use keyval_sim::client::{Client, Eras, Habits, HistoryEntry, KeyRotation, Learnt, Workload};

    /// A client that appends unique elements to lists in several ranges and reads them, in
    /// transactions and in single commands.
    pub mod lists {
        pub use keyval_sim::client::lists::{LISTS, ListTask};
    }

    /// The transfer client (*teller*), which moves money between accounts atomically, and audits
    /// them by reading all balances at once.
    pub mod teller {
        pub use keyval_sim::client::teller::{Finished, Keys, LEDGER, Method, Task};
    }
}

/// Simulated clocks: one true time that no node can read, and a drifting clock for each node.
pub mod clock {
    pub use keyval_sim::clock::{Clock, Time};
}

/// A simulated disk for the Raft journal.
pub mod disk {
    pub use keyval_sim::disk::{Disk, Health, Identity};
}

/// A simulated TCP network, with one connection for each ordered pair of nodes and each lane
/// (control, data or bulk traffic).
pub mod network {
    pub use keyval_sim::network::{
        BACK, Context, DialResult, Event, FRAMES, FramePayload, Greeting, Host, Kind, MAX_FRAMES, Network,
        NetworkConditions, News, Notification, Parcel, Side, THERE, TO_CALLEE, TO_CALLER, Weather, between,
    };
}

/// One simulated process: the production state machines, wired together as `actors` wires them.
pub mod node {
    pub use keyval_sim::node::{MachineId, MachineInput, Mail, Node, Out, Room, Setup};
}

/// The simulator's event queue, ordered by true time.
pub mod queue {
    pub use keyval_sim::queue::Queue;
}

/// Scenarios: scripted simulation runs with recorded output.
pub mod script {
    pub use keyval_sim::script::{ByHand, InteractiveScenario, Scenario, Story, generate, run, tell};

    /// The reference of the scenario language, which `help` prints.
    pub mod help {
        pub use keyval_sim::script::help::{COMMANDS, CONDITIONS, SHOWS};
    }
}

/// Random simulation runs: the seed chooses the mesh and the faults, and the checkers run
/// throughout.
pub mod swarm {
    #[doc(hidden)]
    pub use keyval_sim::swarm::run_seed_under_memory_pressure;
    pub use keyval_sim::swarm::{
        BALANCED_WITHIN_TIMEOUTS, EVEN_WITHIN, Fault, HEALED_WITHIN, Harm, Options, Outcome, all_faults, harms,
        max_initial_nodes, most_nodes, play, run_seed,
    };
}

/// The trace of a run: a digest of all events and, optionally, a readable log.
pub mod trace {
    pub use keyval_sim::trace::{
        Happening, Keep, Trace, TraceEntry, TraceEvent, TraceLevel, What, fingerprint, first_word, variant_name,
    };
}

/// The state of a simulation run: the hosts, the network, the clients and the event queue.
pub mod world {
    pub use keyval_sim::world::{
        Asker, CommanderInfo, Deed, HostState, JobQueue, NodeSpec, Place, RequestOutcome, Requester, Sighting, Spec,
        Standing, Teller, Told, Watch, WatchAction, WatchHit, World, format_reply, words,
    };
}
