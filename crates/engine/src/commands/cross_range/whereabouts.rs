//! What an attempt has found out about the moving keys that it uses.
//!
//! The findings follow the steps that the heads keep: those of a run that has guessed, or of a refused transaction, are rolled back.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_types::RangeId;

use super::protocol::RangeStep;

/// Where the steps of an attempt find a moving key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// At this destination, if anywhere. The source had no record before the attempt.
    NotAtSource(RangeId),
    /// At its destination, if anywhere. The source may have a record unless the attempt commits.
    Pulled,
    /// At this source, where the attempt only reads it.
    AtSource(RangeId),
}

#[derive(Debug, Default)]
pub(super) struct Whereabouts {
    findings: BTreeMap<Bytes, Finding>,
    /// The keys with findings that are not settled, each with its previous one.
    undo: Vec<(Bytes, Option<Finding>)>,
    /// Whether the attempt may have deleted keys at their sources without naming them.
    distrusts_absences: bool,
    /// The ranges in which any run has looked for a key that is leaving them.
    sources: BTreeSet<RangeId>,
    /// The ranges in which any run has done more than to find such keys absent.
    needed: BTreeSet<RangeId>,
    /// The most bytes that any run has written to move each key.
    moved_bytes: BTreeMap<Bytes, usize>,
}

impl Whereabouts {
    pub fn get(&self, key: &[u8]) -> Option<Finding> {
        self.findings.get(key).copied()
    }

    pub fn set(&mut self, key: Bytes, finding: Finding) {
        let previous = self.findings.insert(key.clone(), finding);
        self.undo.push((key, previous));
    }

    /// Makes the findings so far final.
    pub fn settle(&mut self) {
        self.undo.clear();
    }

    /// Forgets the findings that are not settled.
    pub fn roll_back(&mut self) {
        while let Some((key, previous)) = self.undo.pop() {
            match previous {
                Some(finding) => _ = self.findings.insert(key, finding),
                None => _ = self.findings.remove(&key),
            }
        }
    }

    /// Call this before a step on a whole range, which may delete any key.
    pub fn distrust_absences(&mut self) {
        self.distrusts_absences = true;
    }

    pub fn note_source(&mut self, range: RangeId) {
        self.sources.insert(range);
    }

    pub fn note_needed(&mut self, range: RangeId) {
        self.needed.insert(range);
    }

    /// Notes the bytes that move a key. Returns how many more they are than in earlier runs.
    pub fn note_moved(&mut self, key: Bytes, bytes: usize) -> usize {
        let most = self.moved_bytes.entry(key).or_default();
        let more = bytes.saturating_sub(*most);
        *most += more;
        more
    }

    /// The steps that tell each destination which keys are not at their sources (guard K2 in docs/internals/protocol.md).
    pub fn cleared(&self) -> Vec<(RangeId, RangeStep)> {
        let mut keys: BTreeMap<RangeId, Vec<Bytes>> = BTreeMap::new();
        for (key, finding) in self.findings.iter().filter(|_| !self.distrusts_absences) {
            if let Finding::NotAtSource(destination) = finding {
                keys.entry(*destination).or_default().push(key.clone());
            }
        }
        keys.into_iter().map(|(range, keys)| (range, RangeStep::Cleared(keys))).collect()
    }

    /// The keys that the attempt has read at their sources.
    pub fn unmoved(&self) -> Vec<Bytes> {
        let unmoved = self.findings.iter().filter(|(_, finding)| matches!(finding, Finding::AtSource(_)));
        unmoved.map(|(key, _)| key.clone()).collect()
    }

    /// The sources that had none of the keys, and so need no part in the commit. They cannot create these keys under this version of
    /// the table (guard K3), and under a later one only after they have waited for the attempt's locks at the destination.
    pub fn idle_sources(&self) -> impl Iterator<Item = RangeId> {
        self.sources.difference(&self.needed).copied()
    }
}
