//! Applies the changes to the state of the scheduled backups.

use std::sync::Arc;

use keyval_messages::events::{Event, EventKind};
use keyval_types::{FeatureLevel, Incarnation, NodeId};

use crate::backups::{BackupChange, Backups, Completed, Failure, Plan, describe_span, describe_time};
use crate::dictionary::Dictionary;

impl Dictionary {
    /// The plans and outcomes of the scheduled backups.
    pub fn backups(&self) -> &Backups {
        &self.backups
    }

    pub(super) fn change_backups(&mut self, change: &BackupChange) -> Result<Vec<Event>, String> {
        if !self.would_change_backups(change)? {
            return Err("the change to the scheduled backups is outdated".into());
        }
        Ok(match change.clone() {
            BackupChange::Register { process: (node, _), plan, wall_ms } => {
                vec![self.register_backup_plan(node, plan, wall_ms)]
            }
            BackupChange::Start { process, number, attempt } => {
                let backups = Arc::make_mut(&mut self.backups);
                (backups.attempts, backups.runner, backups.running) = (number, Some(process), Some(attempt));
                Vec::new()
            }
            BackupChange::Complete { backup, .. } => vec![self.complete_backup(backup)],
            BackupChange::Fail { failure, .. } => vec![self.fail_backup(failure)],
        })
    }

    /// Whether a change has an effect, which a late or repeated one has not.
    pub fn would_change_backups(&self, change: &BackupChange) -> Result<bool, String> {
        self.require_feature_level(FeatureLevel::KEY_GROUPS).map_err(|why| format!("a scheduled backup {why}"))?;
        let is_alive = |(node, incarnation): (NodeId, Incarnation)| !self.is_dead(node, incarnation);
        let backups = self.backups();
        Ok(match change {
            BackupChange::Register { process, plan, .. } => {
                is_alive(*process) && backups.plans.get(&process.0) != plan.as_ref()
            }
            BackupChange::Start { process, number, .. } => {
                is_alive(*process) && backups.running.is_none() && *number == backups.attempts + 1
            }
            BackupChange::Complete { number, .. } | BackupChange::Fail { number, .. } => {
                backups.running.is_some() && *number == backups.attempts
            }
        })
    }

    fn register_backup_plan(&mut self, node: NodeId, plan: Option<Plan>, wall_ms: u64) -> Event {
        let name = self.name_of(node);
        let text = match &plan {
            Some(Plan { schedule, target, keep }) => {
                format!("{name} has the backup schedule \"{schedule}\", to {target}, keeping {keep}")
            }
            None => format!("{name} no longer has a backup schedule"),
        };
        let (roster, backups) = (&self.roster, Arc::make_mut(&mut self.backups));
        if backups.plans.is_empty() {
            backups.since_ms = wall_ms;
        }
        backups.plans.retain(|other, _| *other != node && roster.contains_key(other));
        backups.plans.extend(plan.map(|plan| (node, plan)));
        if backups.plans.is_empty() {
            (backups.running, backups.failure) = (None, None);
        } else if let Some(failure) = &mut backups.failure {
            // The new settings may have removed the cause.
            failure.retry_ms = failure.retry_ms.min(wall_ms);
        }
        self.event(EventKind::SettingChanged, Some(node), Vec::new(), text)
    }

    fn complete_backup(&mut self, backup: Completed) -> Event {
        let Completed { node, location, keys, .. } = &backup;
        let (cut, duration) = (describe_time(backup.cut_ms), describe_span(backup.duration_ms));
        let mut parts = vec![format!("backup completed by {node} in {duration}: {location}, {keys} keys as of {cut}")];
        parts.extend(backup.paused_ms.map(|ms| format!("client writes were paused for {ms} ms")));
        parts.extend(backup.retention_error.iter().map(|error| format!("older backups were not deleted: {error}")));
        parts.extend(backup.warnings.iter().cloned());
        let backups = Arc::make_mut(&mut self.backups);
        (backups.running, backups.failure, backups.last) = (None, None, Some(backup));
        backups.completed_total += 1;
        self.backup_event(parts.join("; "))
    }

    fn fail_backup(&mut self, failure: Failure) -> Event {
        let Failure { node, error, count, retry_ms, .. } = &failure;
        let text = format!("backup failed on {node} (attempt {count}, next at {}): {error}", describe_time(*retry_ms));
        let backups = Arc::make_mut(&mut self.backups);
        (backups.running, backups.failure) = (None, Some(failure));
        backups.failed_total += 1;
        self.backup_event(text)
    }

    fn backup_event(&self, text: String) -> Event {
        self.event(EventKind::Noticed, self.backups.runner.map(|(node, _)| node), Vec::new(), text)
    }
}
