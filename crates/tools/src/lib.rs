//! The subcommands that work on a mesh from outside, as its clients. None of them needs the actors of a node.

pub mod backup;
pub mod config;
pub mod ctl;
pub mod init;
mod mesh_settings;
pub mod migrate;
pub mod mirror;
mod transfer;
