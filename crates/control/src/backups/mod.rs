//! Scheduled backups: which node takes one, when, and what came of it.
//!
//! Each drone that has a `backup.schedule` registers its [`Plan`] in the dictionary. One of them is the *runner*. When a backup is due,
//! the runner's [`Scheduler`] commits the start of an attempt, takes the backup, and commits the outcome. If the runner dies, the next
//! one commits that the attempt was interrupted, and starts another.
//!
//! - Attempts are numbered, and one starts only after the previous one has ended. So at most one is running in the dictionary.
//! - A node works only while the dictionary lists its attempt as running.
//! - A backup is named after its scheduled time, so an attempt finds one that its predecessor completed but could not commit.
//! - A backup covers all scheduled times up to its snapshot. So there is one catch-up, however many times were missed.
//! - The runner stays the same while it succeeds. So a directory that only this node can see holds all backups.
//! - One node checks that the last backup can still be read. If not, that node takes another, and so becomes the runner.

mod report;
mod scheduler;
#[cfg(test)]
mod tests;

pub use report::{BackupStatus, FullStatus};
pub use scheduler::{Effect, Input, Scheduler, storable_error};
