//! keyval, a distributed in-memory key-value store. ARCHITECTURE.md is the map of the code.
//!
//! This crate holds the node and the command line, and re-exports the workspace's other crates under their released paths.

pub use keyval_commands as commands;
/// The keys of one range.
pub mod keyspace {
    pub use keyval_engine::keyspace::{
        Amount, Approach, Entry, Hint, Keyspace, PLACE_BITS, Portion, Remains, Sample, Scanned,
    };
}
pub use keyval_faults::{planted, sites};
pub use keyval_messages as messages;
pub use keyval_sim as sim;
pub use keyval_types as types;
pub use keyval_wire as wire;

/// The pure state machines that decide what the mesh does.
pub mod machines {
    pub use keyval_machines::{
        Machine, chain, chronicle, dictionary, door, election, heartbeat, joining, ownership, placement, store,
    };
}

/// The client protocol, RESP2 and RESP3.
pub mod resp {
    pub use keyval_engine::resp::{
        Glance, Limits, Parser, Protocol, ProtocolError, decode, encode, encode_array, encode_bytes, encode_flat,
        encode_length, encode_piece, glance, glance_along, glance_for,
    };
}

pub mod io;

/// The durable copy of a node's ranges.
pub mod archive {
    pub use keyval_storage::archive::{Archive, ArchiveError, Embedded, Memory, Postgres, Volume};
}

/// The settings of a node. `config/default.toml` explains each.
pub mod settings {
    pub use keyval_settings::{
        AclSettings, ArchiveMode, ArchiveSettings, ChaosSettings, ClientSettings, CommandLogSettings, DatabaseSettings,
        DoorSettings, ElectionSettings, Key, LatencySettings, LogFormat, LogSettings, MemorySettings, MeshDoor,
        NodeSettings, OnTerm, PREFIX, PlacementSettings, ReplicationSettings, Scope, Secret, SentinelSettings,
        Settings, SettingsError, Sources, TimeSettings, TlsMode, TlsSettings, keys,
    };
}

pub mod actors;

#[cfg(test)]
mod actor_sim;

pub mod cli;
