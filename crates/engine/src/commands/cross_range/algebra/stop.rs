//! How a command of this folder ends early.

use keyval_messages::client::Reply;

use crate::commands::CommandError;
use crate::commands::cross_range::failure::Failure;

/// Why a command ends early.
pub(super) enum Stop {
    /// The command replies with this error, and its transaction goes on.
    Error(Reply),
    Failed(Failure),
}

impl From<CommandError> for Stop {
    fn from(error: CommandError) -> Self {
        Self::Error(error.into())
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}
