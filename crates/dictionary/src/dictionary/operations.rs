//! Applies the overrides of node settings, and the reports of nodes and mirrors.

use std::sync::Arc;
use std::time::Duration;

use keyval_messages::events::{Event, EventKind};
use keyval_messages::node::report::Report;
use keyval_messages::ownership::Member;
use keyval_types::{CompressionMode, FeatureLevel, NodeId, RangeId};

use crate::backups::describe_span;
use crate::dictionary::Dictionary;
use crate::operations::Operations;

impl Dictionary {
    /// The overrides of node settings, and the progress of the followers.
    #[inline]
    pub fn operations(&self) -> &Operations {
        &self.operations
    }

    /// How long the mesh waits for a node, if its current incarnation has announced a planned stop.
    pub fn return_within(&self, node: NodeId) -> Option<Duration> {
        let stop = self.operations.stops().get(&node)?;
        let is_current = self.member(node)?.node.incarnation == stop.incarnation;
        is_current.then(|| Duration::from_millis(stop.return_within_ms))
    }

    /// Whether a node has announced a planned stop, and has not returned. It may have exited.
    pub fn is_stopping(&self, node: NodeId) -> bool {
        self.return_within(node).is_some()
    }

    /// Whether a node has announced that it closes its client ports, and has not restarted since.
    pub fn is_closing(&self, node: NodeId) -> bool {
        let has_announced = |member: &Member| self.operations.is_closing(node, member.node.incarnation);
        self.member(node).is_some_and(has_announced) || self.is_stopping(node)
    }

    /// Whether any node has announced a planned stop.
    pub fn has_stopping_nodes(&self) -> bool {
        self.stopping_nodes().next().is_some()
    }

    /// The nodes that have announced a planned stop.
    pub fn stopping_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.operations.stops().keys().copied().filter(|node| self.is_stopping(*node))
    }

    /// None if the setting has this value already.
    pub(super) fn overridden(&self, key: &str, value: &str) -> Result<Option<Operations>, String> {
        let level = if key == CompressionMode::KEY { FeatureLevel::COMPRESSION } else { FeatureLevel::OPERATIONS };
        self.require_feature_level(level).map_err(|why| format!("changing {key} {why}"))?;
        Ok(Some(self.operations.with_setting(key, value)?).filter(|changed| *changed != *self.operations))
    }

    pub(super) fn override_setting(&mut self, key: &str, value: &str) -> Result<Vec<Event>, String> {
        self.operations = Arc::new(self.overridden(key, value)?.ok_or_else(|| format!("{key} is {value} already"))?);
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), format!("{key} is {value} now"))])
    }

    pub(super) fn accept_loss(&mut self, ranges: &[RangeId]) -> Result<Vec<Event>, String> {
        let accepted: Vec<RangeId> =
            ranges.iter().copied().filter(|it| self.operations.damaged_ranges.contains(it)).collect();
        if accepted.is_empty() {
            return Err("none of these ranges is damaged".into());
        }
        Arc::make_mut(&mut self.operations).damaged_ranges.retain(|range| !accepted.contains(range));
        let text = "an operator has accepted the loss of the damaged ranges, which are served again".into();
        Ok(vec![self.event(EventKind::Noticed, None, accepted, text)])
    }

    /// Whether the report would change the dictionary, or else why it is refused.
    pub fn is_new_report(&self, report: &Report) -> Result<bool, String> {
        let level = match report {
            Report::Disturbance(report) => report.symptom.feature_level(),
            Report::Stop(..) => FeatureLevel::PLANNED_STOPS,
            Report::Flushes(_) | Report::Deliveries(_) => FeatureLevel::ALERTS,
            Report::ReplicaPort(..) | Report::Closing(..) => FeatureLevel::STEADY_ENDPOINTS,
            Report::Progress(_, Some(progress)) if progress.failure.is_some() => FeatureLevel::FOLLOWER_FAILURES,
            Report::Progress(..) | Report::Shutdown(_) => FeatureLevel::OPERATIONS,
        };
        self.require_feature_level(level).map_err(|why| format!("a report {why}"))?;
        self.operations.is_new(report, |node| Some(self.roster.get(&node)?.node.incarnation))
    }

    pub(super) fn record_report(&mut self, report: &Report) -> Result<Vec<Event>, String> {
        if !self.is_new_report(report)? {
            return Err("the report is recorded already".into());
        }
        Arc::make_mut(&mut self.operations).record(report, |node| Some(self.roster.get(&node)?.node.incarnation));
        let notice = |node: NodeId, what: &str| {
            let text = format!("{} {what}", self.name_of(node));
            vec![self.event(EventKind::Noticed, Some(node), Vec::new(), text)]
        };
        Ok(match report {
            Report::Shutdown(node) => notice(*node, "is shutting down, and has no ranges to hand over"),
            Report::Stop(node, stop) => {
                let span = describe_span(stop.return_within_ms);
                notice(*node, &format!("is stopping; it leaves the mesh unless it returns within {span}"))
            }
            Report::Disturbance(_) | Report::Progress(..) | Report::Flushes(_) | Report::Deliveries(_) => Vec::new(),
            Report::ReplicaPort(..) | Report::Closing(..) => Vec::new(),
        })
    }
}
