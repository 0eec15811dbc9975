//! The control plane: the actors around the joining, election, heartbeat and ownership state machines. They share one thread,
//! which handles no client data. The tasks of `groups` and `timeseries` run on the main thread.

mod archive_outage;
pub mod discovery;
mod disk_probe;
pub mod election;
pub mod founder;
pub mod groups;
pub mod heartbeat;
pub mod joining;
mod journal_writer;
pub mod origins;
pub mod ownership;
pub mod recovery;
pub mod reports;
pub mod secret_rotation;
pub mod tasks;
pub mod timeseries;
pub mod transfer_notices;
pub mod usage;
