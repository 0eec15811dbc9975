//! keyval, a distributed in-memory key-value store. ARCHITECTURE.md is the map of the code.
//!
//! This crate holds the node and the command line, and re-exports the workspace's other crates under their released paths.

mod exports;

#[cfg(feature = "test-tools")]
pub use exports::sim;
pub use exports::{commands, machines, messages, types, wire};
pub use keyval_faults::{planted, sites};

/// The keys of one range.
pub mod keyspace {
    pub use keyval_engine::deprecated::keyspace::*;
    pub use keyval_engine::keyspace::{
        Amount, CURSOR_BITS, DiscardedKeyspace, Entry, Hint, KeyChunk, KeyPrefetch, Keyspace, Sample, ScanStep,
    };
}

/// The client protocol, RESP2 and RESP3.
pub mod resp {
    pub use keyval_resp::deprecated::*;
    pub use keyval_resp::{
        BorrowedCommand, Limits, Parser, Protocol, ProtocolError, borrow_command, borrow_fixed_command,
        borrow_named_command, decode, encode, encode_array, encode_bytes, encode_flat, encode_length, encode_piece,
    };
}

pub mod io;

/// The durable copy of a node's ranges.
pub mod archive {
    pub use keyval_storage::archive::{Archive, ArchiveError, ArchiveSize, Embedded, Memory, Postgres};
    pub use keyval_storage::deprecated::archive::*;
}

/// The settings of a node. `config/default.toml` explains each.
pub mod settings {
    pub use keyval_settings::deprecated::*;
    pub use keyval_settings::{
        AclSettings, ArchiveMode, ArchiveSettings, ChaosSettings, ClientSettings, CommandLogSettings, DatabaseSettings,
        ElectionSettings, Key, LatencySettings, LogFormat, LogSettings, MembershipSettings, MemorySettings,
        NodeSettings, OnTerm, PREFIX, PlacementSettings, PortSettings, ReplicationSettings, Scope, Secret,
        SentinelSettings, Settings, SettingsError, Sources, TimeSettings, TlsMode, TlsSettings, keys,
    };
}

pub mod actors;

mod backup_job;
mod deprecated;

#[cfg(test)]
mod actor_sim;

pub mod cli;
