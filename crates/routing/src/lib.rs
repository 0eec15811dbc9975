//! The client's side of the data plane: the pure state machines that take requests to their heads.
//!
//! The `router` sends each request to the head of its range, and sends it again if that moves. The
//! `coordinator` owns a router, and runs the commands that span shards as transactions. Neither
//! knows a store: they reach one only through their effects.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use keyval_types::Machine;

pub mod coordinator;
pub mod cuts;
pub mod large_transfers;
#[cfg(feature = "actix")]
mod mailbox;
pub mod own_limits;
pub mod router;
pub mod scripts;
pub mod timers;
