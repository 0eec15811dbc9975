//! What the engine does for a transaction whose keys lie in several ranges or databases.
//!
//! On the coordinator, [`execute`] runs a command or an `EXEC` as ordinary sequential code. It turns each command into steps for single
//! ranges, and sends them through [`Ranges`]. `compose` has the commands that are a few single-key commands, `gather` those that need
//! whole values in one place, `whole` those on a whole database, and `databases` those that move data between databases.
//!
//! On each head, a [`Draft`] runs the steps and keeps their changes out of the keyspace until the commit. Locks and the commit protocol
//! are in `keyval-machines`.

mod compose;
mod databases;
mod draft;
mod executor;
mod gather;
mod parts;
mod placeholders;
mod reach;
#[cfg(test)]
mod tests;
mod whole;

use keyval_messages::client::Reply;
use keyval_messages::cross_range::{Step, StepResult};
use keyval_types::RangeId;

pub use draft::{Draft, Environment, locks_of};
pub use executor::{Layout, execute};
pub use parts::{Part, blocking_parts};
pub use placeholders::apply;
pub use reach::{Confinement, exec_request, is_escape, may_escape, widen};

pub(super) use databases::{COMMANDS, needs_client_port};
pub(super) use reach::ESCAPE;

/// The limit on the changes of a transaction in one range, and on the values that one command moves between ranges.
pub const MAX_BYTES: usize = 128 << 20;

/// The limit on the keys that a transaction locks in one range, and on those that one command gathers.
pub const MAX_KEYS: usize = 100_000;

/// Why a transaction ends without effect.
#[derive(Clone, Debug, PartialEq)]
pub enum Failure {
    /// The coordinator has given the attempt up.
    Abandoned,
    /// The attempt cannot succeed, and another one may.
    Retry(Reply),
    /// The client gets this reply.
    Refused(Reply),
}

/// The heads of the ranges, as a running transaction sees them. Both methods suspend the transaction.
pub trait Ranges {
    /// Runs steps in several ranges at once. Returns the results in the same order.
    ///
    /// # Errors
    /// When the attempt is over.
    fn run(&self, steps: Vec<(RangeId, Vec<Step>)>) -> Result<Vec<Vec<StepResult>>, Failure>;

    /// Lets the coordinator's thread do other work.
    ///
    /// # Errors
    /// When the attempt is over.
    fn pause(&self) -> Result<(), Failure>;
}

fn too_large() -> Reply {
    Reply::error(format!(
        "ERR a cross-range transaction moves or changes at most {} MiB; nothing was applied, split it or give its keys a common {{hash tag}}",
        MAX_BYTES >> 20
    ))
}

/// The error for more than [`MAX_KEYS`] keys.
pub fn too_many_keys() -> Reply {
    Reply::error(format!("ERR a cross-range transaction uses at most {MAX_KEYS} keys; nothing was applied, split it"))
}
