//! What every actor runs on.

pub mod environment;
pub mod machine_actor;
pub mod read_batching;
