//! Formats and parses the health problem with which a node reports a broken link to a peer. It is plain text, so that nodes of
//! every release can relay it.

use keyval_types::Instant;

use crate::heartbeat::Heartbeat;

const PREFIX: &str = "LinkBroken: no messages arrive from ";

/// The text of the health problem that a node reports when it receives nothing from the named peer.
pub fn describe(peer: &str) -> String {
    format!("{PREFIX}{peer}")
}

/// The name of the peer, if a health problem is about a broken link.
pub fn peer_of(problem: &str) -> Option<&str> {
    problem.strip_prefix(PREFIX)
}

/// The local node's broken links to peers, each as the text of a health problem.
pub fn own_problems(heartbeat: &Heartbeat, now: Instant) -> Vec<String> {
    heartbeat.link_problems(now)
}
