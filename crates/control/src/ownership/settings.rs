//! Commits operators' changes to mesh-wide settings, and all changes of the key groups and memory rules, one at a time, and answers each once it is applied.

use std::collections::VecDeque;

use crate::backups::BackupChange;
use crate::dictionary::Dictionary;
use crate::groups::GroupChange;
use keyval_messages::ownership::Command;

use super::roster::{Reply, Requester};

/// The settings that can change at runtime. Guards G26 and G32 in docs/internals/protocol.md cover those that leases depend on.
pub const CHANGEABLE: &[&str] = &[
    "archive.wait_for_members",
    "compatibility",
    "databases.pin_zero",
    "failure_timeout",
    "node_expiry",
    "replication.factor",
    "replication.min_copies",
    "replication.on_total_loss",
    "replication.read_any",
    "replication.repair_after",
];

/// The changes that are not committed yet, oldest first.
#[derive(Debug, Default)]
pub(super) struct SettingOrders(VecDeque<Change>);

#[derive(Debug)]
struct Change {
    requester: Requester,
    key: String,
    value: String,
}

impl Change {
    /// The answer to the operator's request. None while the change still has to be committed.
    fn outcome(&self, dictionary: &Dictionary) -> Option<Result<Vec<String>, String>> {
        let Self { key, value, .. } = self;
        if key != GroupChange::KEY && key != BackupChange::KEY && !CHANGEABLE.contains(&key.as_str()) {
            return Some(Err(format!("{key} cannot be changed at runtime; only {} can", CHANGEABLE.join(", "))));
        }
        let changes = dictionary.would_configure(key, value);
        changes.map(|changes| (!changes).then(|| dictionary.describe_setting(key, value))).transpose()
    }
}

impl SettingOrders {
    /// Queues a change of a setting. A resent request is answered but not queued again, because it could undo a later change.
    pub fn receive(
        &mut self,
        requester: Requester,
        is_first: bool,
        (key, value): (String, String),
        dictionary: &Dictionary,
    ) -> Option<Reply> {
        let change = Change { requester, key, value };
        if is_first {
            self.0.push_back(change);
        } else if self.0.iter().all(|waiting| waiting.requester != requester) {
            let subject = if change.key == GroupChange::KEY { "a key group or memory rule" } else { &change.key };
            let overruled = || Err(format!("{subject} was changed again since"));
            return Some((requester, change.outcome(dictionary).unwrap_or_else(overruled)));
        }
        None
    }

    /// Answers the setting changes that are applied or refused. Call this only while no Raft proposal is in flight.
    pub fn settle(&mut self, dictionary: &Dictionary) -> Vec<Reply> {
        let over = |change: &Change| Some((change.requester, change.outcome(dictionary)?));
        let replies: Vec<Reply> = self.0.iter().map_while(over).collect();
        self.0.drain(..replies.len());
        replies
    }

    /// The Raft command for the oldest waiting change of a setting, if it is still needed and valid.
    pub fn next(&self, dictionary: &Dictionary) -> Option<Command> {
        let Change { key, value, .. } = self.0.front().filter(|change| change.outcome(dictionary).is_none())?;
        Some(Command::Configure { key: key.clone(), value: value.clone() })
    }
}
