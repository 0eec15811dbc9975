//! Users and their ACL rules, in the syntax of Valkey 9.1.
//!
//! A [`User`] has passwords and [`Selector`]s. It may run a command if one selector allows the command together with its database, keys
//! and channels. This crate knows no commands: a [`Catalog`] validates their names, and the engine finds their keys.
//!
//! - Only the hash of a password is kept, and no error repeats a password rule.
//! - What [`User::describe`] prints parses to a user with the same permissions.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod channel_default;
pub mod file;
pub mod log;
mod password;
mod rule;
mod search_categories;
mod selector;
#[cfg(test)]
mod tests;
mod user;
mod users;

pub use channel_default::ChannelDefault;
pub use password::PasswordHash;
pub use rule::{Catalog, Invalid, InvalidRule, NameKind};
pub use search_categories::CHANGED_CATEGORIES;
pub use selector::{KeyAccess, Selector};
pub use user::User;
pub use users::{DEFAULT_USER, MAX_USERS, UserChange, UserEdit, Users, check_name};
