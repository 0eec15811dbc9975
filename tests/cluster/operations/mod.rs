//! Running a mesh for a long time: backups, incidents, and changes of its settings and its secret.

mod backups;
mod incidents;
mod online_settings;
mod scheduled_backups;
mod secret_rotation;
