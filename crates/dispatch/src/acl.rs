//! Access control: logins, the session's check of each command, and the results of `ACL` subcommands.
//!
//! The users are part of the dictionary. A handler computes a change from what its node knows, and the session has it committed.

pub use crate::action::AclAction;
pub use crate::clearance::Clearance;
pub use crate::key_filter::KeyFilter;
pub use crate::permissions::{check, check_patterns, denied, denied_at_exec, login_name, reaches_mesh, runs_alone};
pub use crate::table::acl::{describe_log, find_name};
