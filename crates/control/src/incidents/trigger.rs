//! What starts an incident, and how that is read from the evidence in commands and events.
//!
//! Evidence is text, which older nodes write too. A text that is not recognized makes a cause less specific, and nothing else.

use serde::{Deserialize, Serialize};

use super::incident::Kind;
use crate::links;
use keyval_messages::heartbeat::{ARCHIVE_FAILED, FailureReason};

/// What happened to a node, as far as the mesh knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trigger {
    /// Its connections closed.
    Exited,
    /// It stopped answering, with its connections open.
    Silent,
    /// It ran, but could not reach another node.
    Link,
    /// Its archive failed.
    Archive,
    /// It could not write or apply the Raft log.
    Disk,
    /// It was back as a new process before it was missed.
    Restarted,
    /// An operator dropped it before it was missed.
    Dropped,
    /// It lost the leadership without handing it over.
    Commander,
    /// It joined the mesh.
    Join,
    /// An operator drained it.
    Drain,
    /// It left its chains in order to shut down.
    Shutdown,
    /// It handed the leadership over.
    Handover,
    /// Ranges moved for another reason.
    Rebalance,
}

impl Trigger {
    pub(super) fn kind(self) -> Kind {
        match self {
            Self::Exited | Self::Silent | Self::Link | Self::Archive | Self::Disk => Kind::Failure,
            Self::Restarted | Self::Dropped | Self::Commander => Kind::Failure,
            Self::Join | Self::Drain | Self::Shutdown | Self::Handover | Self::Rebalance => Kind::Change,
        }
    }

    /// From the evidence with which the commander suspects a node.
    pub(super) fn of_suspicion(evidence: &str) -> Self {
        let reports = |reason: FailureReason| evidence.contains(reason.description());
        if reports(FailureReason::Stuck) {
            Self::Disk
        } else if reports(FailureReason::Deaf) {
            Self::Link
        } else if reports(FailureReason::LinkBroken) || evidence.contains("peer port is now closed") {
            Self::Exited
        } else {
            Self::Silent
        }
    }

    /// From a health problem, a notice, or the evidence with which a running node is removed from a chain.
    pub(super) fn of_problem(text: &str) -> Option<Self> {
        if text.contains(ARCHIVE_FAILED) || text == "its archive has failed" {
            Some(Self::Archive)
        } else if text.contains(&links::describe("")) || text.ends_with("cannot reach each other") {
            Some(Self::Link)
        } else {
            text.starts_with("the disk has not finished a write").then_some(Self::Disk)
        }
    }
}

/// For how long a node had been silent when the commander suspected it. 0 if the evidence does not tell.
pub(super) fn silence_ms(evidence: &str) -> u64 {
    let rest = ["last seen ", "not seen in the ", "silent for "].iter().find_map(|start| evidence.strip_prefix(*start));
    let seconds = rest.and_then(|rest| rest.split_once('s')).map(|(seconds, _)| seconds);
    // The evidence has three decimals.
    seconds.and_then(|seconds| seconds.replace('.', "").parse().ok()).unwrap_or(0)
}
