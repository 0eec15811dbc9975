//! Reads the causes of incidents from the evidence and events in the Raft log, which are texts.
//!
//! A text that is not recognized makes an incident less specific, and nothing else. All nodes must
//! read a text alike, or they show different incidents.

use keyval_messages::heartbeat::{ARCHIVE_FAILED, FailureReason};
use keyval_messages::node::Trigger;

/// How the report of a broken link begins.
const LINK_BROKEN: &str = "LinkBroken: no messages arrive from ";

/// How the evidence against a node that runs, but is cut off from most others, begins.
pub const ISOLATED: &str = "it has no usable link to most nodes";

/// The evidence against a replica for whose slow disk writes wait.
pub const SLOW_ARCHIVE: &str = "its disk is too slow for the writes that wait for it";

/// The cause in the evidence with which the commander suspects a node.
pub fn of_suspicion(evidence: &str) -> Trigger {
    let reports = |reason: FailureReason| evidence.contains(reason.description());
    if reports(FailureReason::Stuck) {
        Trigger::Disk
    } else if reports(FailureReason::Deaf) || evidence.starts_with(ISOLATED) {
        Trigger::Link
    } else if reports(FailureReason::LinkBroken) || evidence.contains("peer port is now closed") {
        Trigger::Exited
    } else {
        Trigger::Silent
    }
}

/// For how long a node had been silent when the commander suspected it. 0 if the evidence does not tell.
pub fn silence_ms(evidence: &str) -> u64 {
    let rest = ["last seen ", "not seen in the ", "silent for "].iter().find_map(|start| evidence.strip_prefix(*start));
    let seconds = rest.and_then(|rest| rest.split_once('s')).map(|(seconds, _)| seconds);
    // The evidence has three decimals.
    seconds.and_then(|seconds| seconds.replace('.', "").parse().ok()).unwrap_or(0)
}

/// The cause in a notice, or in the evidence with which a running node is removed from a chain.
pub fn of_problem(text: &str) -> Option<Trigger> {
    if text.contains(ARCHIVE_FAILED) || text == "its archive has failed" || text == SLOW_ARCHIVE {
        Some(Trigger::Archive)
    } else if text.contains(LINK_BROKEN) || text.starts_with(ISOLATED) || text.ends_with("cannot reach each other") {
        Some(Trigger::Link)
    } else {
        text.starts_with("the disk has not finished a write").then_some(Trigger::Disk)
    }
}

/// The cause in the event of an admission. None if the node has only changed its details.
pub fn of_admission(text: &str) -> Option<Trigger> {
    if text.contains(" has restarted;") {
        return Some(Trigger::Restarted);
    }
    text.contains(" admitted as ").then_some(Trigger::Join)
}

/// The cause in a commander's own report that it has lost the leadership. None for a follower's report.
pub fn of_lost_leadership(text: &str) -> Option<Trigger> {
    if text.contains("): handed over to ") {
        return Some(Trigger::Handover);
    }
    text.starts_with("this node").then_some(Trigger::Commander)
}
