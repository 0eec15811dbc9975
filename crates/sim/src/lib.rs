//! The deterministic simulator: it runs the production state machines on a simulated network, disks and clocks.
//!
//! One event queue takes the place of actors, sockets, files and timers. One seeded generator draws every delay and fault, so the
//! same seed gives the same trace (`trace`), and a run that violates an invariant (`checker`) can be replayed. A sample of the
//! messages between nodes goes through the production codec.
//!
//! A scenario (`script`) spells out what happens; in a random run (`swarm`) the seed decides. Threads, sockets, files and the actors
//! themselves are not simulated. `node` wires the state machines of one process together as the actors do.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod archive;
pub mod checker;
pub mod client;
pub mod clock;
pub mod disk;
pub mod network;
pub mod node;
pub mod queue;
mod ring;
pub mod script;
pub mod swarm;
pub mod trace;
pub mod world;
