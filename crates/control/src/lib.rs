//! The control plane: the pure state machines that elect the commander, detect failures and decide where ranges belong. It knows no
//! data command, so a change to one does not compile it again.
//!
//! The data plane does not depend on this crate. The two share `keyval_dictionary`.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod availability;
pub mod backups;
pub mod data_size;
pub mod election;
pub mod following;
pub mod founding;
pub mod heartbeat;
pub mod joining;
#[cfg(feature = "actix")]
mod mailbox;
pub mod ownership;
pub mod placement;
pub mod poor_links;
pub mod prefixes;
pub mod preview;
pub mod service;
pub mod spread;
pub mod stops;
pub mod weigher;
pub mod workers;
