//! Every command that a client can send: the full table, the commands that need no data, and the routing of those that do.
//!
//! A session calls [`admit`] to identify a command. It runs a connection command itself ([`connection::run`], on a [`view::View`]).
//! For a data command, [`plan()`] yields one [`RangeRequest`](keyval_messages::request::RangeRequest) per range, and the head of each range runs
//! the handler from [`keyval_engine::commands`].
//!
//! Imports point down the layers: plain data (`state`, `measurements`, `view`, `action`, `work`, `spec`), then the command families,
//! then the `table` that lists them, then the modules that look commands up in it. src/tests/layers.rs has the order.
//!
//! Replies and error texts are those of Valkey 9.1 wherever a client could tell (tests/commands compares them).

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod about;
pub mod acl;
mod action;
mod atomic;
pub mod blocking;
mod clearance;
pub mod client_control;
mod client_filter;
pub mod client_list;
pub mod cluster;
mod configuration;
pub mod connection;
mod database;
mod diagnostics;
mod discovery;
mod fan_out;
pub mod figures;
mod help;
mod info;
mod json;
mod key_filter;
pub mod key_walk;
pub mod keyspace_census;
mod measurements;
mod memory_doctor;
mod merge;
pub mod mesh;
mod modules;
mod own_slots;
mod permissions;
mod plan;
pub mod pubsub;
pub mod replica_wait;
mod runs;
mod scan_walk;
pub mod scripting;
mod search;
pub mod sentinel;
pub mod server;
mod slot_walk;
mod spec;
mod state;
pub mod statistics;
mod streams;
mod table;
pub mod topology;
pub mod transaction;
mod usage;
pub mod view;
mod wait;
mod work;

#[cfg(test)]
mod tests;

/// Recognizes client libraries that need a reply of their own.
pub mod libraries {
    pub use crate::discovery::{is_go_redis_probe, reads_search_arrays};

    /// The client name with which a restore or an import writes to the cluster ports. A mesh does not spread for such a client.
    pub const LOADER_NAME: &str = "keyval-loader";
}

pub use database::Layout;
pub use database::Planner;
pub use database::Planning;
pub use fan_out::Reach;
pub use figures::ClientTotals;
pub use info::{InfoRequest, info_from, info_with_totals};
use keyval_engine::commands::glob;
pub use keyval_engine::commands::{Executed, KeyMap, errors};
pub use merge::Merge;
pub use plan::{Plan, plan};
pub use runs::Runs;
pub use search::IndexAccess;
pub use spec::{Flags, Join, KeyPlaces, Route, Spec, Work, is_search, keys, precedence};
pub use table::{TABLE, admit, find, lookup, resolve};
