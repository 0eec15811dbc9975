//! Running a mesh for a long time: backups, a mirror, incidents, and changes of its settings and its secret.

mod backups;
mod incidents;
mod lost_keys;
mod mirror;
mod online_settings;
mod scheduled_backups;
mod secret_rotation;
pub mod stored;
