//! The control plane: election, heartbeats, range ownership and joining.

pub mod discovery;
pub mod election;
pub mod heartbeat;
pub mod joining;
pub mod ownership;
pub mod recovery;
