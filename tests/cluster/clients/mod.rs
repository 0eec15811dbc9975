//! Real client libraries and programs.

pub mod compatibility;
pub mod programs;
