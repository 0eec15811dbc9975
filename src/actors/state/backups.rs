//! The findings about backups that only this node knows of.

use keyval_control::backups::BackupStatus;
use keyval_dictionary::backups::{describe_span, describe_time};
use keyval_messages::ownership::Role;
use keyval_messages::status::Problem;

use crate::actors::state::node::Node;

/// For how long status shows a gap in the continuous backup.
const GAP_NOTICE_MS: u64 = 10 * 60_000;

/// A problem if this node has found that the mesh's last backup is gone.
pub fn unreadable(node: &Node) -> Option<Problem> {
    let (location, why) = node.health.unreadable_backup.get()?;
    let is_last = node.observed()?.dictionary.backups().last()?.location == location;
    is_last.then(|| Problem {
        code: "backup-failed".into(),
        grave: false,
        what: format!("{} cannot read the last backup, {location}: {why}", node.me.name),
        doing: "it takes another at once, unless it has replaced one within the last hour".into(),
    })
}

/// A problem if the continuous backup has recently had a gap, and has caught up.
pub fn log_gap(node: &Node) -> Option<Problem> {
    let (from_ms, to_ms) = node.health.backup_log_gap.get()?;
    let followers = node.observed()?.dictionary.operations().followers(node.now().wall_ms);
    if followers.iter().any(|follower| follower.mirror.is_none() && follower.is_behind()) {
        return None;
    }
    (node.now().wall_ms.saturating_sub(to_ms) < GAP_NOTICE_MS).then(|| Problem {
        code: "backup-log-gap".into(),
        grave: false,
        what: format!(
            "the continuous backup cannot restore the {} after {}",
            describe_span(to_ms.saturating_sub(from_ms)),
            describe_time(from_ms)
        ),
        doing: "it has caught up, and can restore the times before and after".into(),
    })
}

/// A problem if this node has a schedule, and the mesh takes no backups all the same.
pub fn unscheduled(node: &Node) -> Option<Problem> {
    let published = node.observed().filter(|_| !node.effective_settings().backup.schedule.is_empty())?;
    if node.me.role != Role::Witness || BackupStatus::of(&published, node.now().wall_ms).is_some() {
        return None;
    }
    let doing = "a witness takes no backups; set backup.schedule on the drones".to_owned();
    let what = "this node has a backup.schedule, but no backups are taken".to_owned();
    Some(Problem { code: "backup-unscheduled".into(), grave: false, what, doing })
}
