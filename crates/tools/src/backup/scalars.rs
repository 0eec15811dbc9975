//! The scalars of export files. Those that values consist of belong to the engine.

pub use keyval_engine::values::scalars::{Blob, expiry, message, parse_bytes, parse_expiry, parse_hex};
use keyval_types::Database;

/// The database with this number.
pub fn database(number: i64) -> Result<Database, String> {
    Database::new(number).ok_or_else(|| format!("db must be 0 to {}, not {number}", Database::COUNT - 1))
}
