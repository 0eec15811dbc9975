//! Stories with real processes and real sockets: what a user would see, asked from outside.
//!
//! Where times are measured one mesh runs at a time; stories that measure none run side by side. Each story plays a few
//! rounds; what the README promises is measured with `make build` and then
//! `KEYVAL_BINARY=$PWD/target/release/keyval KEYVAL_ROUNDS=20 cargo test --test cluster -- --nocapture`.
//! `KEYVAL_SECONDS` and `KEYVAL_SEED` say how long the bad days last, and which they are; `KEYVAL_KEYS` and `KEYVAL_MEGABYTES` how
//! much there is to repair or to move, `KEYVAL_RATE` how many writes a second go on meanwhile.

mod archive;
mod backup;
mod bad_days;
mod chaos;
mod client;
mod cut_link;
mod disks;
mod failover;
mod fixture;
mod front_door;
mod growth;
mod kill_all_holders;
#[path = "../../examples/leader.rs"]
#[allow(dead_code, reason = "the example has a main of its own")]
mod leader;
mod losses;
mod manners;
mod memory;
mod mesh;
mod objects;
mod orders;
mod paused_holder;
mod pipelines;
mod places;
#[path = "../../src/archive/postgres/server.rs"]
mod postgres;
mod recovery;
mod refusals;
mod repair;
mod roster;
mod ruler;
mod shared;
mod shift;
mod siege;
mod upgrade;

use keyval::cli::chaos::proxy;

/// How often a story repeats its fault.
fn rounds(usual: usize) -> usize {
    number_from_environment("KEYVAL_ROUNDS", usual as u64) as usize
}

/// How much of something there is to be, unless it is as usual.
fn number_from_environment(name: &str, usual: u64) -> u64 {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(usual)
}
