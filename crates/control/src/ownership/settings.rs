//! Commits the changes to mesh-wide settings, key groups, memory rules, search indexes and scheduled backups,
//! one at a time, and answers each once it is applied.

use std::collections::VecDeque;

use keyval_dictionary::backups::BackupChange;
use keyval_dictionary::groups::GroupChange;
use keyval_dictionary::indexes::IndexChange;
use keyval_dictionary::operations::{OVERRIDABLE, Operations, READ_ONLY};
use keyval_dictionary::{Dictionary, list_ranges};
use keyval_messages::node::Proposal;
use keyval_messages::node::report::Report;
use keyval_messages::ownership::Command;
use keyval_types::RangeId;

use super::roster::{Reply, Requester};

/// The settings that can change at runtime. Guards G26 and G32 in docs/internals/protocol.md cover those that leases depend on.
pub const CHANGEABLE: &[&str] = &[
    "archive.wait_for_members",
    "databases.pin_zero",
    "failure_timeout",
    "node_expiry",
    "placement.spread",
    "replication.factor",
    "replication.min_copies",
    "replication.on_total_loss",
    "replication.read_any",
    "replication.repair_after",
];

/// The changes that are not committed yet, oldest first.
#[derive(Debug, Default)]
pub(super) struct SettingOrders(VecDeque<(Requester, Change)>);

#[derive(Debug)]
pub(super) enum Change {
    Setting {
        key: String,
        value: String,
    },
    Groups(GroupChange),
    Backups(BackupChange),
    /// None only waits for the earlier changes.
    Indexes(Option<IndexChange>),
    Report(Box<Report>),
    AcceptLoss(Vec<RangeId>),
}

impl Change {
    /// The answer to the request. None while the change still has to be committed.
    fn outcome(&self, dictionary: &Dictionary) -> Option<Result<Vec<String>, String>> {
        let is_pending = match self {
            Self::Setting { key, .. } if !CHANGEABLE.contains(&key.as_str()) && !Operations::has_setting(key) => {
                let changeable = [CHANGEABLE, &[READ_ONLY], OVERRIDABLE].concat().join(", ");
                Err(format!("{key} cannot be changed at runtime by MESH CONFIGURE; only {changeable} can"))
            }
            Self::Setting { key, value } => dictionary.would_configure(key, value),
            Self::Groups(change) => dictionary.would_change_groups(change),
            Self::Backups(change) => dictionary.would_change_backups(change),
            Self::Indexes(Some(change)) => dictionary.would_change_indexes(change),
            Self::Indexes(None) => Ok(false),
            Self::Report(report) => dictionary.is_new_report(report),
            Self::AcceptLoss(ranges) => {
                Ok(ranges.iter().any(|it| dictionary.operations().damaged_ranges().contains(it)))
            }
        };
        let describe = || match self {
            Self::Setting { key, value } => dictionary.describe_setting(key, value),
            Self::Groups(change) => dictionary.describe_group_change(change),
            Self::Backups(_) | Self::Report(_) => Vec::new(),
            Self::AcceptLoss(ranges) => vec![format!("the loss of {} is accepted", list_ranges(ranges))],
            Self::Indexes(_) => vec![dictionary.indexes().revision().to_string()],
        };
        is_pending.map(|is_pending| (!is_pending).then(describe)).transpose()
    }

    fn subject(&self) -> &str {
        match self {
            Self::Setting { key, .. } => key,
            Self::Groups(_) => "a key group or memory rule",
            Self::Backups(_) => "the state of the scheduled backups",
            Self::Indexes(_) => "a search index",
            Self::Report(_) => "a report",
            Self::AcceptLoss(_) => "the list of damaged ranges",
        }
    }
}

impl SettingOrders {
    /// Queues a change. A resent request is answered but not queued again, because it could undo a later change.
    pub fn receive(
        &mut self,
        requester: Requester,
        is_first: bool,
        change: Change,
        dictionary: &Dictionary,
    ) -> Option<Reply> {
        if is_first {
            self.0.push_back((requester, change));
        } else if self.0.iter().all(|(waiting, _)| *waiting != requester) {
            let overruled = || Err(format!("{} was changed again since", change.subject()));
            return Some((requester, change.outcome(dictionary).unwrap_or_else(overruled)));
        }
        None
    }

    /// Answers the changes that are applied or refused. Call this only while no Raft proposal is in flight.
    pub fn settle(&mut self, dictionary: &Dictionary) -> Vec<Reply> {
        let over = |(requester, change): &(Requester, Change)| Some((*requester, change.outcome(dictionary)?));
        let replies: Vec<Reply> = self.0.iter().map_while(over).collect();
        self.0.drain(..replies.len());
        replies
    }

    /// The proposal for the oldest waiting change, if it is still needed and valid.
    pub fn next(&self, dictionary: &Dictionary) -> Option<Proposal> {
        let (_, change) = self.0.front().filter(|(_, change)| change.outcome(dictionary).is_none())?;
        Some(match change {
            Change::Setting { key, value } => Command::Configure { key: key.clone(), value: value.clone() }.into(),
            Change::Groups(change) => change.to_proposal(),
            Change::Backups(change) => Proposal::Backups(change.clone()),
            Change::Indexes(change) => Proposal::Indexes(change.clone()?),
            Change::Report(report) => Proposal::Report(report.clone()),
            Change::AcceptLoss(ranges) => Proposal::AcceptLoss(ranges.clone()),
        })
    }
}
