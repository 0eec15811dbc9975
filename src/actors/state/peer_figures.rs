//! The figures that the other nodes have last reported for `INFO`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use keyval_messages::node::figures::NodeFigures;
use keyval_types::{Instant, NodeId};

/// The result of asking the other nodes once.
#[derive(Debug, Default)]
pub struct Survey {
    /// When the last node answered or timed out. None before the first survey.
    pub ended: Option<Instant>,
    pub has_commands: bool,
    pub nodes: BTreeMap<NodeId, Arc<NodeFigures>>,
}

#[derive(Debug, Default)]
pub struct PeerFigures {
    pub last: Mutex<Arc<Survey>>,
    /// Held during a survey, so that clients that ask together share one.
    pub surveying: tokio::sync::Mutex<()>,
}
