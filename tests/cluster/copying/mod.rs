//! The tools that copy keys out of a mesh and into one: backups, exports, imports and migration.

pub mod backup;
pub mod group_backups;
pub mod import;
pub mod migrate;
pub mod object_store;
pub mod rdb;
pub mod s3;
