//! What the engine does for a transaction whose keys lie in several ranges or databases.
//!
//! On the coordinator, [`execute`] runs a command or an `EXEC` as ordinary sequential code. It turns each command into steps for single
//! ranges, and sends them through [`Ranges`]. `compose` has the commands that are a few single-key commands, `gather` those that need
//! whole values in one place, `whole` those on a whole database, and `databases` those that move data between databases. `lookahead`
//! guesses the steps that will follow, so that many share a round trip.
//!
//! A large value travels in `pages`: `moves` streams them from key to key, and `staging` keeps them at the destination until the commit.
//! `oversized` sends a large copy within one range the same way.
//!
//! While key groups change, `pulls` brings each key to its new range before a step uses it, and `whereabouts` remembers what the attempt
//! has found. `usage` carries a key's idle time along. `evidence` notes which keys would gain from a group.
//!
//! On each head, a [`Draft`] runs the steps and keeps their changes out of the keyspace until the commit. Locks and the commit protocol
//! are in `keyval-machines`.

mod algebra;
mod compose;
mod databases;
mod documents;
mod draft;
mod evidence;
mod executor;
mod gather;
mod lookahead;
mod moves;
mod oversized;
mod pages;
mod parts;
mod placeholders;
mod protocol;
mod pulls;
mod reach;
mod split;
mod staging;
#[cfg(test)]
mod tests;
mod usage;
mod whereabouts;
mod whole;

use keyval_messages::client::Reply;
use keyval_types::RangeId;

pub use draft::{Draft, Environment, locks_of, steps_to_run};
pub use evidence::JoinedKeys;
pub use executor::{Executed, Finished, Job, Layout, execute};
pub use oversized::{is_oversized, is_oversized_reply, may_be_oversized, oversized};
pub use pages::Page;
pub use parts::{Part, blocking_parts, with_first_keys};
pub use placeholders::apply;
pub use protocol::{ParticipantReply, ParticipantRequest, Plan, Step, StepResult};
pub use reach::{Confinement, Footprint, exec_request, is_escape, may_escape, widen};
pub use split::SplitCommand;
pub use staging::{Garbage, release_staged};

pub(super) use databases::{COMMANDS, needs_client_port};

/// The limit on the changes of a transaction in one range, and on the results of one round. The longest string fits, and so does a
/// peer frame with this much data.
pub const MAX_BYTES: usize = 520 << 20;

/// The limit on the keys that a transaction locks in one range, and on those that one command gathers. Each takes about 512 bytes
/// besides its name and value, for its lock, its step and its result.
pub const MAX_KEYS: usize = (512 << 20) / 512;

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

/// What the head of one range is asked to run.
#[derive(Debug)]
pub struct Work {
    /// The range.
    pub range: RangeId,
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// None below feature level 9.
    pub plan: Option<Plan>,
}

impl Work {
    /// About how many bytes the steps take in a request.
    pub fn bytes(&self) -> usize {
        self.steps.iter().map(Step::bytes).sum()
    }
}

/// What a head has made of its [`Work`].
#[derive(Debug)]
pub struct Results {
    /// One result for each step that has run.
    pub results: Vec<StepResult>,
    /// The size of the transaction's uncommitted changes in the range.
    pub draft_bytes: usize,
}

/// The heads of the ranges, as a running transaction sees them. Both methods suspend the transaction.
pub trait Ranges {
    /// Runs steps in several ranges at once, which are in ascending order. Returns the results in the same order.
    ///
    /// # Errors
    /// When the attempt is over.
    fn run(&self, work: Vec<Work>) -> Result<Vec<Results>, Failure>;

    /// Lets the coordinator's thread do other work.
    ///
    /// # Errors
    /// When the attempt is over.
    fn pause(&self) -> Result<(), Failure>;
}

/// The error for more than [`MAX_BYTES`] of changes or results.
pub fn too_large() -> Reply {
    Reply::error(format!(
        "ERR a cross-range transaction moves or changes at most {} MiB; nothing was applied, split it or give its keys a common {{hash tag}}",
        MAX_BYTES >> 20
    ))
}

/// The error for more than [`MAX_KEYS`] keys.
pub fn too_many_keys() -> Reply {
    Reply::error(format!("ERR a cross-range transaction uses at most {MAX_KEYS} keys; nothing was applied, split it"))
}
