//! The figures that the other nodes have last reported for `INFO`.

use std::sync::Mutex;

use keyval_dispatch::figures::Peers;
use keyval_types::Instant;

/// The result of asking the other nodes.
#[derive(Debug, Default)]
pub struct Survey {
    /// When the last node answered or timed out. None before the first survey.
    pub ended: Option<Instant>,
    pub has_commands: bool,
    pub peers: Peers,
}

#[derive(Debug, Default)]
pub struct PeerFigures {
    pub last: Mutex<Survey>,
    /// Held during a survey, so that clients that ask together share one.
    pub surveying: tokio::sync::Mutex<()>,
}
