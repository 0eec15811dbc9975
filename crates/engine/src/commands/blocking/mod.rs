//! What the blocking commands share.
//!
//! The handler of a blocking command makes one attempt, and replies with a null if there is nothing to take. That is all that `MULTI`
//! and scripts get. Otherwise the client's session repeats the attempt when the head wakes it: `request` has the requests between the
//! two, and `condition` and `interest` say what a command waits for.

mod condition;
mod interest;
mod lists;
mod reply;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use condition::{Condition, conditions};
pub use interest::{Interest, Waiting};
pub use keyval_messages::request::WaiterId;
pub(super) use lists::COMMANDS;
pub use reply::{BlockingReply, Supply};

use super::streams::read;
use super::{Call, CommandError, Flags, long_double};
use keyval_resp as resp;

/// For how long a head is asked to hold an `Await`, so that idle clients cost next to nothing.
pub const AWAIT_TIME: Duration = Duration::from_secs(30);

impl Call<'_> {
    /// Whether the command waits if there is nothing to take.
    #[inline(always)]
    pub fn may_block(self) -> bool {
        self.command.flags.has(Flags::BLOCKING) && self.timeout(0).is_some()
    }

    /// How long the command waits. Zero means forever. None if it never waits, or if its handler will refuse the timeout.
    #[inline(never)]
    pub fn timeout(self, wall_ms: u64) -> Option<Duration> {
        match self.command.name {
            _ if !self.command.flags.has(Flags::BLOCKING) => None,
            "xread" | "xreadgroup" => read::timeout(self.args, self.command.writes(), wall_ms),
            "blmpop" | "bzmpop" => timeout_in_seconds(self.args[1], wall_ms).ok(),
            _ => timeout_in_seconds(self.args.last()?, wall_ms).ok(),
        }
    }
}

/// Parses a timeout in seconds, which is rounded up to whole milliseconds.
pub(super) fn timeout_in_seconds(text: &[u8], wall_ms: u64) -> Result<Duration, CommandError> {
    let ms = resp::integer(text).map(|seconds| i128::from(seconds) * 1000).or_else(|| long_double::thousandths(text));
    check_timeout(ms.ok_or(CommandError::other("ERR timeout is not a float or out of range"))?, wall_ms)
}

/// Checks a timeout in milliseconds.
pub(super) fn check_timeout(ms: i128, wall_ms: u64) -> Result<Duration, CommandError> {
    match ms {
        ..0 => Err(CommandError::other("ERR timeout is negative")),
        _ if ms > i128::from(i64::MAX) - i128::from(wall_ms) => Err(CommandError::other("ERR timeout is out of range")),
        _ => Ok(Duration::from_millis(ms as u64)),
    }
}
