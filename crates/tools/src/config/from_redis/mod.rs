//! `keyval config from-redis`: converts the configuration files of Redis, Valkey and Sentinel.
//!
//! The converted settings of a node never let in anyone whom Redis kept out, unless a note under "Review" says so.

mod access;
mod conversion;
mod listeners;
mod mesh;
mod reader;
mod reasons;
mod report;
mod resources;
mod sentinel;
mod statistics;
mod syntax;
#[cfg(test)]
mod tests;

pub(super) use conversion::convert;
pub(crate) use mesh::{ADMINISTRATOR, MeshSource, convert_for_mesh};
pub(crate) use report::{Report, quote};
