//! The blocking client behind `keyval ctl`, `restore`, `local`, `chaos` and `bench`.
//!
//! [`Client`] is one connection to one node. [`SlotMap`] makes a set of such connections cluster-aware.

mod connection;
mod slot_map;

pub use connection::{Client, ClientError, command};
pub use slot_map::{ConnectOptions, SlotMap, cluster_addresses};
