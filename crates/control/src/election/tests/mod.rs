//! Tests of the `Election` state machine in a small seeded simulation, with slow disks that lose unsynced writes, drifting clocks,
//! lossy links and paused processes.

mod commands;
mod elections;
mod faults;
mod harness;
mod pitfalls;
mod roster;
mod slow_disks;
