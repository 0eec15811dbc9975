//! Why a transaction ends without effect, and the limits that end it.

use keyval_messages::client::Reply;
use keyval_meter::OutOfMemory;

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

/// The error for more than [`MAX_KEYS`] keys.
pub fn too_many_keys() -> Reply {
    Reply::error(format!("ERR a cross-range transaction uses at most {MAX_KEYS} keys; nothing was applied, split it"))
}

impl From<OutOfMemory> for Failure {
    fn from(_: OutOfMemory) -> Self {
        Self::Refused(Reply::error(OutOfMemory::MESSAGE))
    }
}

pub(super) fn malformed() -> Failure {
    Failure::Refused(Reply::error(
        "ERR a head sent an unexpected reply to a cross-range transaction; nothing was applied",
    ))
}

pub(super) fn is_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_))
}
