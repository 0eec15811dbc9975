//! Deterministic simulation of the real actors: several whole nodes on one thread, with virtual time.
//!
//! The simulator (`sim`) runs the machines without their actors. These tests run everything and replace only the
//! `Environment`: the clock, randomness, threads, sockets, the journal's disk and signals. Mailboxes, startup,
//! shutdown, links and sessions are the production code, and a seed still determines the whole run.
//!
//! A process is a set of tasks. Dropping them kills it, and not polling them pauses it. A panic ends its process, as in
//! production, and fails the run unless it was injected. `nemesis` injects the faults and `history` checks the results.
//!
//! To replay a seed: `KEYVAL_SEED=7 cargo test --lib actor_sim::tests::seeds_1_to_10 -- --nocapture`.

mod client;
mod costs;
mod disk;
mod forwarding;
mod history;
mod nemesis;
mod network;
mod pauses;
mod protected_mode;
mod server;
mod tests;
mod world;
