//! The way from a client's input to its replies. The pipeline chooses the route of each command, and
//! decides when it may start. It has no clock, socket or thread, so sessions and the simulator drive
//! the same code.
//!
//! There are three routes:
//!
//! 1. *Direct*: a data command for a shard of this worker runs from the input buffer, and replies in
//!    place (`start`).
//! 2. *Queued*: any other command for one shard goes to the worker's router, which returns its reply.
//!    Most go as raw bytes (`batch/queued`), which the shard's worker runs directly (`bundle`). The
//!    driver parses the others, and adds them as requests (`batch/requests`).
//! 3. *Coordinated*: a command that needs several shards is a request for the worker's coordinator.
//!
//! # Invariants
//!
//! - The pipeline sends nothing twice, and has no timeout. A direct write with an unknown outcome goes
//!   to the router under the number that it had (`direct_writes`).
//! - Commands for different shards start in *stages* (`order`).
//! - No request starts before all direct writes and raw commands are answered, and no raw command is
//!   added behind a request. A direct command overtakes neither for its keys.
//! - Direct and raw commands keep the order of a whole shard, and may use all its ranges. Requests keep
//!   only that of a range, so one for a whole shard (`shards`) has a stage to itself and its like.
//! - One table of key groups locates all commands of a batch, so that a key has one range in it
//!   ([`planning_dictionary`]).
//!
//! A driver passes each read to [`Pipeline::start`], and each reply to the matching `on_` method. After either it performs the
//! [`PipelineStep`]s of [`Pipeline::next_step`], and then writes the replies of the [`Batch`].

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod batch;
mod bundle;
mod direct_writes;
mod host;
mod order;
mod pipeline;
mod shards;
mod start;
mod worker;

pub use batch::{Batch, Known};
pub use bundle::{Bundle, Meter};
pub use host::{Host, Observed, Summary};
pub use order::Ordering;
pub use pipeline::{Context, MAX_UNREAD_BYTES, Pipeline, PipelineStep, Turn};
pub use shards::{Shards, planning_dictionary};
pub use worker::WorkerState;
