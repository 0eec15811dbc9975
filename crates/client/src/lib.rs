//! The blocking client behind `keyval ctl`, `restore`, `migrate`, `local`, `chaos` and `bench`.
//!
//! [`Client`] is one connection to one node. [`SlotMap`] makes a set of such connections cluster-aware.

mod address;
mod choice;
mod connection;
mod secret;
mod slot_map;
mod tls;
mod transport;
mod user;

pub use address::{Endpoint, password_variable, with_default_port};
pub use connection::{Client, ClientError, command};
pub use secret::{password_from_environment, password_or_file, read_optional_secret, read_secret};
pub use slot_map::{ConnectOptions, SlotMap, cluster_addresses, with_brackets};
pub use tls::TlsArguments;
pub use user::{USER_VARIABLE, log_in_as, user_in_url};
