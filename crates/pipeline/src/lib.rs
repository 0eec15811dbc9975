//! The way from a client's input to the heads and back. It decides the route of each command, when the command may start, and what
//! becomes of it if its reply is lost. It has no clock, socket or thread, so sessions and the simulator drive the same code.
//!
//! Each command takes the cheapest route that can run it:
//!
//! 1. *Direct* (`direct`): a data command for a range of this worker runs from the input buffer, and replies in place.
//! 2. *Bundled* (`round`, `bundle`): data commands for other workers travel there as raw bytes, and run directly there.
//! 3. *Forwarded* (`forwarded`): the same for other nodes.
//! 4. *Routed* (`batch`): the driver parses anything else, and adds requests for the router. So it does with a declined command.
//!
//! - The commands for one range keep their order: none overtakes a request, and no request starts before the direct writes are over.
//! - The first three routes keep the order of a whole shard, and a command on them may use all its ranges. The router keeps only that
//!   of a range, so a request for a whole shard (`shards`) has a stage to itself and its like.
//! - Commands for different ranges start in *stages* (`order`).
//! - One table of key groups routes all commands of a batch, so that a key has one range in it ([`planning_dictionary`]).
//! - The first three routes send a command once. If its outcome is unknown, it goes to the router under the number that it had.
//!
//! A driver passes each read to [`Pipeline::start`], and each reply to the matching `on_` method. After either it performs the
//! [`Step`]s of [`Pipeline::next_step`], and then writes the replies of the [`Batch`].

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod batch;
mod bundle;
mod direct;
mod forwarded;
mod host;
mod order;
mod pipeline;
mod resending;
mod round;
mod routes;
mod shards;
mod spares;
mod worker;

pub use batch::{Batch, Known};
pub use bundle::{Bundle, Cost, Meter, PeerBundles, divide};
pub use forwarded::{CHECK_INTERVAL, Forwarded, Returned, sender_of};
pub use host::{Client, Host, Observed, Summary};
pub use order::Ordering;
pub use pipeline::{Context, MAX_UNREAD_BYTES, Pipeline, Step, Turn};
pub use round::{Replies, Sent, Unpacked};
pub use routes::{Destination, Peer, planning_dictionary};
pub use shards::Shards;
pub use worker::WorkerState;
