//! Events: what happened to the mesh and why. They are logged, kept in the history, and shown by `explain` and `watch`.

use serde::{Deserialize, Serialize};

use keyval_types::{Incarnation, NodeId, RangeId, Term, Version};

/// An event in the mesh, with its cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The kind of event.
    pub kind: EventKind,
    /// The term in which the event was observed.
    pub term: Term,
    /// The dictionary version that the event created, or that was current at the time.
    pub version: Version,
    /// The node concerned, if there is exactly one.
    pub node: Option<NodeId>,
    /// The ranges concerned, if any.
    pub ranges: Vec<RangeId>,
    /// What happened and why, as one line for an operator.
    pub text: String,
}

/// Kinds of events, as `watch` names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventKind {
    /// A commander was elected.
    CommanderElected,
    /// This node lost contact with its commander, or the commander stepped down.
    CommanderLost,
    /// A node was added to the roster, or is back with a new incarnation.
    NodeAdmitted,
    /// The commander is in contact with a node.
    NodeUp,
    /// A node failed to answer a probe.
    NodeSuspect,
    /// An incarnation is dead for certain, or was given up.
    NodeLost,
    /// A node was removed from the roster.
    NodeRemoved,
    /// Voters or learners changed.
    SeatsChanged,
    /// The chains of some ranges changed their members, order or replica states.
    ChainsChanged,
    /// All replicas of some ranges were lost. The text says which data was lost.
    RangesLost,
    /// A mesh-wide setting changed.
    SettingChanged,
    /// A node's observation about itself, such as a slow disk or conflicting settings.
    Noticed,
    /// A node was ordered to drain, or its drain was cancelled.
    NodeDraining,
    /// A node's wall clock is far from the commander's. Needs feature level 7.
    ClockSkew,
}

/// Events that one process has observed and that do not follow from the Raft log, on their way into the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observations {
    /// The node that observed them.
    pub observer: NodeId,
    /// The observing node's incarnation, which differs after each restart.
    pub incarnation: Incarnation,
    /// The observed events, oldest first.
    pub events: Vec<Observation>,
}

/// One event that a node observed locally, with its number and age. Sent in [`Observations`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// Counts from 1 in each incarnation, so that a repeated observation is recorded once.
    pub sequence: u64,
    /// How long before the enclosing message or command the event happened. Unlike a timestamp, an age does not depend on the
    /// observer's wall clock.
    pub age_ms: u64,
    /// The event that the node observed.
    pub event: Event,
}
