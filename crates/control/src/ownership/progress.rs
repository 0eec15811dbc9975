//! What the commander tells operators of its moves, and of the ranges that wait.

use std::collections::{BTreeMap, BTreeSet};

use keyval_messages::events::{Event, EventKind};
use keyval_types::{NodeId, RangeId, Term};

use super::Effect;
use super::steps::WaitReason;
use keyval_dictionary::Dictionary;

/// The progress of a repair or rebalance, as last reported in `Effect::Moves`.
#[derive(Debug, Default)]
pub(super) struct MoveProgress {
    /// The ranges that are still moving.
    left: BTreeSet<RangeId>,
    /// The number of ranges that have finished moving since `left` was last empty.
    done: u32,
}

impl MoveProgress {
    /// Reports the progress if it changed. Ranges that are `stuck`, waiting for a node or an operator, count as neither done nor left.
    pub fn report(&mut self, left: BTreeSet<RangeId>, stuck: &BTreeSet<RangeId>, effects: &mut Vec<Effect>) {
        if left == self.left {
            return;
        }
        self.done += self.left.difference(&left).filter(|range| !stuck.contains(range)).count() as u32;
        self.left = left;
        effects.push(Effect::Moves { done: self.done, left: self.left.len() as u32 });
        if self.left.is_empty() {
            self.done = 0;
        }
    }
}

/// The number of waiting ranges for each reason, as last reported.
#[derive(Debug, Default)]
pub(super) struct Waits {
    ranges: BTreeMap<WaitReason, usize>,
}

impl Waits {
    /// Emits an event when ranges start to wait for something that may need an operator.
    pub fn report(
        &mut self,
        term: Term,
        dictionary: &Dictionary,
        waiting: &BTreeMap<WaitReason, usize>,
        effects: &mut Vec<Effect>,
    ) {
        for (why, ranges) in waiting {
            if self.ranges.contains_key(why) {
                continue;
            }
            if let Some(text) = describe_wait(dictionary, *why) {
                let node = match why {
                    WaitReason::Silent(node)
                    | WaitReason::Absent(node)
                    | WaitReason::Member(node)
                    | WaitReason::Copy(node)
                    | WaitReason::Archive(node) => Some(*node),
                    WaitReason::Partitioned(node, _) | WaitReason::ArchiveFailed(node) | WaitReason::Memory(node) => {
                        Some(*node)
                    }
                    WaitReason::Loading
                    | WaitReason::Loads
                    | WaitReason::Busy
                    | WaitReason::Indexing
                    | WaitReason::Regrouping
                    | WaitReason::Stops
                    | WaitReason::Operator
                    | WaitReason::Drones => None,
                };
                effects.push(Effect::Note(Event {
                    kind: EventKind::Noticed,
                    term,
                    version: dictionary.version,
                    node,
                    ranges: Vec::new(),
                    text: if *ranges == 1 {
                        format!("1 range waits: {text}")
                    } else {
                        format!("{ranges} ranges wait: {text}")
                    },
                }));
            }
        }
        self.ranges.clone_from(waiting);
    }

    /// The drones for whose memory ranges wait.
    pub fn full_drones(&self) -> impl Iterator<Item = NodeId> {
        self.ranges.keys().filter_map(|why| if let WaitReason::Memory(node) = why { Some(*node) } else { None })
    }

    /// One line for each reason.
    pub fn activity(&self, dictionary: &Dictionary) -> Vec<String> {
        let mut lines: Vec<String> = Vec::new();
        for (why, ranges) in &self.ranges {
            let text = describe_wait(dictionary, *why).unwrap_or_else(|| match why {
                WaitReason::Busy => "the head was too busy to hand over; retrying soon".into(),
                WaitReason::Indexing => "the next head is indexing its keys for search".into(),
                WaitReason::Regrouping => "their shard is being split or merged".into(),
                WaitReason::Stops => "a replica is about to stop".into(),
                WaitReason::Loads => "the drones have yet to report their memory".into(),
                _ => "a joiner is receiving its copy".into(),
            });
            lines.push(format!("{ranges} ranges: {text}"));
        }
        lines
    }
}

/// Describes why ranges wait. None for waits that end without outside help.
fn describe_wait(dictionary: &Dictionary, why: WaitReason) -> Option<String> {
    Some(match why {
        WaitReason::Loading
        | WaitReason::Busy
        | WaitReason::Indexing
        | WaitReason::Regrouping
        | WaitReason::Stops
        | WaitReason::Loads => {
            return None;
        }
        WaitReason::Memory(node) => format!(
            "{} lacks the memory for a further copy; add a drone, raise memory.max or delete keys",
            dictionary.name_of(node)
        ),
        WaitReason::Partitioned(one, other) => format!(
            "{} and {} cannot reach each other; check the network between them",
            dictionary.name_of(one),
            dictionary.name_of(other)
        ),
        WaitReason::Silent(node) => match dictionary.presumed_dead_after() {
            Some(span) => {
                let span = dictionary.settings.timing.for_grantor(span);
                format!(
                    "{} has the only replica and does not answer; it is declared dead after {span:?} of silence",
                    dictionary.name_of(node)
                )
            }
            None => format!(
                "{} has the last replica and is silent; if its process has exited, restart it or drop it",
                dictionary.name_of(node)
            ),
        },
        WaitReason::Member(node) => format!(
            "{} is silent and may have newer writes; after {:?} the archive of a restarted replica is used",
            dictionary.name_of(node),
            dictionary.settings.wait_for_members
        ),
        WaitReason::Absent(node) => format!(
            "{} is away and may return soon with most of the data; after {:?} another drone receives a copy",
            dictionary.name_of(node),
            dictionary.settings.repair_after
        ),
        WaitReason::Copy(node) => format!(
            "all replicas are lost, and {} may have the newest copy; restart it or drop it",
            dictionary.name_of(node)
        ),
        WaitReason::Archive(node) => format!(
            "all replicas restarted, and the archive of {} may have the newest copy; restart it or drop it",
            dictionary.name_of(node)
        ),
        WaitReason::ArchiveFailed(node) => {
            format!(
                "{} cannot take a replica, because its archive has failed; check its disk",
                dictionary.name_of(node)
            )
        }
        WaitReason::Operator => "all replicas are lost, and replication.on_total_loss is wait".into(),
        WaitReason::Drones => "all replicas are lost, and no drone is up to take the ranges".into(),
    })
}
