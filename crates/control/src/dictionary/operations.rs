//! Applies the overrides of node settings, and the reports of nodes and mirrors.

use std::sync::Arc;

use keyval_messages::events::{Event, EventKind};
use keyval_messages::node::report::Report;
use keyval_types::FeatureLevel;

use crate::dictionary::Dictionary;
use crate::operations::Operations;

impl Dictionary {
    /// The overrides of node settings, and the progress of the followers.
    #[doc(hidden)]
    #[inline]
    pub fn operations(&self) -> &Operations {
        &self.operations
    }

    /// None if the setting has this value already.
    pub(super) fn overridden(&self, key: &str, value: &str) -> Result<Option<Operations>, String> {
        self.require_feature_level(FeatureLevel::OPERATIONS).map_err(|why| format!("changing {key} {why}"))?;
        Ok(Some(self.operations.with_setting(key, value)?).filter(|changed| *changed != *self.operations))
    }

    pub(super) fn override_setting(&mut self, key: &str, value: &str) -> Result<Vec<Event>, String> {
        self.operations = Arc::new(self.overridden(key, value)?.ok_or_else(|| format!("{key} is {value} already"))?);
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), format!("{key} is {value} now"))])
    }

    pub(crate) fn is_new_report(&self, report: &Report) -> Result<bool, String> {
        let level = match report {
            Report::Disturbance(report) => report.symptom.feature_level(),
            _ => FeatureLevel::OPERATIONS,
        };
        self.require_feature_level(level).map_err(|why| format!("a report {why}"))?;
        self.operations.is_new(report, |node| Some(self.roster.get(&node)?.node.incarnation))
    }

    pub(super) fn record_report(&mut self, report: &Report) -> Result<Vec<Event>, String> {
        if !self.is_new_report(report)? {
            return Err("the report is recorded already".into());
        }
        Arc::make_mut(&mut self.operations).record(report, |node| Some(self.roster.get(&node)?.node.incarnation));
        let Report::Shutdown(node) = report else { return Ok(Vec::new()) };
        let text = format!("{} is shutting down, and has no ranges to hand over", self.name_of(*node));
        Ok(vec![self.event(EventKind::Noticed, Some(*node), Vec::new(), text)])
    }
}
