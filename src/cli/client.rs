//! The blocking client of the command-line tools, re-exported from `keyval-client`.

pub use keyval_client::{Client, ClientError, command};
