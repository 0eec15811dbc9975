//! Import and export of the RDB files of Redis and Valkey. [`keyval_rdb_file`] has the format.
//!
//! `load` writes the records of any RDB input to a mesh, and knows nothing of the command line. `import` and `export` are the commands.

pub mod databases;
mod export;
mod import;
pub mod load;

pub use self::export::{Server, export_rdb};
pub use self::import::{Imported, RdbOptions, Stopped, import_rdb};
