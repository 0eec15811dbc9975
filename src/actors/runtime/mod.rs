//! What every actor runs on: the environment, mailboxes and the loop around a state machine.
//!
//! Nothing here knows a node or a particular actor.

pub mod accept;
pub mod environment;
pub mod exit;
#[cfg(test)]
pub mod faults;
pub mod local_inbox;
pub mod machine_actor;
pub mod macros;
pub mod mailbox;
pub mod read_batching;
pub mod read_buffer;
pub mod sync;
