//! `SLOWLOG`, `COMMANDLOG`, `LATENCY` and `MONITOR`. The handlers read the copy of the node's measurements in the view.

mod command_log;
mod latency;
mod table;

pub(super) use table::COMMANDS;
