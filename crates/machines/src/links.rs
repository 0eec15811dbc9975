//! The health problem with which a node reports a broken link to a peer. It travels as text, which every release relays.

use keyval_types::Instant;

use crate::heartbeat::Heartbeat;

const PREFIX: &str = "LinkBroken: no messages arrive from ";

/// The health problem of a node that receives nothing from the named peer.
pub fn describe(peer: &str) -> String {
    format!("{PREFIX}{peer}")
}

/// The name of the peer, if a health problem is about a broken link.
pub fn peer_of(problem: &str) -> Option<&str> {
    problem.strip_prefix(PREFIX)
}

/// The health problems that name the broken links of this machine's own node.
pub fn own_problems(heartbeat: &Heartbeat, now: Instant) -> Vec<String> {
    heartbeat.link_problems(now)
}
