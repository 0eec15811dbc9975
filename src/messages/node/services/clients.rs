//! The calls that extend commands such as `CLIENT LIST` and `CLIENT PAUSE` to another node's clients.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A request about the receiver's clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientsRequest {
    /// Has no effect on the clients.
    Select(SelectClients),
    /// Kills or unblocks clients that were selected before.
    Act(ActOnClients),
    /// Needs feature level 14.
    Control(ControlClients),
}

/// Acts on all clients of a node. The response comes when that has taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlClients {
    /// Holds their commands. It has taken effect once the writes that had started are answered.
    Pause {
        /// For how long.
        #[serde(with = "keyval_types::span")]
        length: Duration,
        /// Whether reads are held too.
        holds_reads: bool,
    },
    /// Ends a pause.
    Unpause,
    /// Closes the ordinary connections of the client port, so that Sentinel clients ask for the primary again.
    Disconnect,
}

impl ClientsRequest {
    /// The memory that the request takes.
    pub fn bytes(&self) -> usize {
        let contents = match self {
            Self::Select(select) => select.arguments.iter().map(|argument| size_of::<Bytes>() + argument.len()).sum(),
            Self::Act(act) => size_of_val(act.ids.as_slice()),
            Self::Control(_) => 0,
        };
        size_of::<Self>() + contents
    }
}

/// Asks for a [`ClientPage`] of the clients that a command selects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SelectClients {
    /// The whole command.
    pub arguments: Vec<Bytes>,
    /// The id of the client that sent the command.
    pub caller: u64,
    /// The lowest client id of the page.
    pub first: u64,
}

/// Asks to kill or unblock clients. The response is the number of those that the effect applied to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActOnClients {
    /// What to do.
    pub effect: ClientEffect,
    /// The ids of the clients.
    pub ids: Vec<u64>,
}

/// What a command does to the clients that it selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientEffect {
    /// Closes their connections.
    Kill,
    /// Ends their blocking commands.
    Unblock {
        /// Whether those fail, and do not time out.
        with_error: bool,
    },
}

/// Some of the clients that a command selects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientPage {
    /// For `CLIENT LIST`.
    pub lines: String,
    /// The clients to kill or unblock.
    pub ids: Vec<u64>,
    /// What the command does to those.
    pub effect: Option<ClientEffect>,
    /// The id from which the next page starts, if there is one.
    pub next: Option<u64>,
}
