//! What a mesh tells its operators: events, logs, statistics, metrics and the console.

pub mod console;
pub mod events;
pub mod logs;
pub mod monitoring;
pub mod reports;
pub mod statistics;
pub mod usage;
