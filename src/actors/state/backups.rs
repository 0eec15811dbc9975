//! The finding that this node's `backup.schedule` has no effect.

use keyval_control::backups::BackupStatus;
use keyval_messages::ownership::Role;
use keyval_messages::status::Problem;
use keyval_types::FeatureLevel;

use crate::actors::state::node::Node;

/// A problem if this node has a schedule, and the mesh takes no backups all the same.
pub fn unscheduled(node: &Node) -> Option<Problem> {
    let published = node.observed().filter(|_| !node.effective_settings().backup.schedule.is_empty())?;
    let doing = match published.dictionary.require_feature_level(FeatureLevel::KEY_GROUPS) {
        Err(why) => format!("a scheduled backup {why}"),
        Ok(()) if node.me.role == Role::Witness && BackupStatus::of(&published, node.now().wall_ms).is_none() => {
            "a witness takes no backups; set backup.schedule on the drones".to_owned()
        }
        Ok(()) => return None,
    };
    let what = "this node has a backup.schedule, but no backups are taken".to_owned();
    Some(Problem { code: "backup-unscheduled".into(), grave: false, what, doing })
}
