//! Encodes and decodes the entries of the Raft log.
//!
//! An entry is stored as a [`Command`] if it is one, at every feature level. So an older build can
//! read a journal up to the command that raises the level beyond its own, and say so. Any other
//! proposal is stored as a [`LogEntry`]. Release 0.3.0 stored three of them as `Configure`, with a
//! key that is no setting, and its journals are still replayed.

use keyval_messages::node::{LogEntry, Proposal};
use keyval_messages::ownership::Command;
use keyval_types::Version;
use keyval_wire::codec::{self, CodecError};
use serde::de::DeserializeOwned;

use crate::dictionary::Dictionary;

const GROUPS: &str = "groups.change";
const BACKUPS: &str = "backup.change";
const TRANSITION: &str = "lease_terms.transition";

/// The CBOR header of variant 23 of an enum. [`Command`] has variants 0 to 16.
const TYPED: &[u8] = &[0xa1, 23];

/// Encodes an entry.
pub fn encode(entry: LogEntry) -> Vec<u8> {
    let command = match entry.proposal {
        None => None,
        Some(Proposal::Command(command)) => Some(command),
        Some(_) => return [TYPED, &codec::encode(&entry)].concat(),
    };
    codec::encode(&match (entry.wall_ms, command) {
        (None, Some(command)) => command,
        (wall_ms, command) => {
            let command = command.map(Box::new);
            Command::Timed { wall_ms: wall_ms.unwrap_or(0), observations: entry.observations, command }
        }
    })
}

/// Whether the commander would take a value of this key for an internal change, so that no operator may set it.
pub fn is_reserved_setting(key: &str) -> bool {
    [GROUPS, BACKUPS, TRANSITION].contains(&key)
}

/// The proposal that a stored command stands for. With a malformed value it stays a `Configure`,
/// which is refused like any unknown setting.
pub fn decode_proposal(command: Command) -> Proposal {
    let hidden = match &command {
        Command::Configure { key, value } => match key.as_str() {
            GROUPS => from_hex(value).map(Proposal::Groups),
            BACKUPS => from_hex(value).map(Proposal::Backups),
            TRANSITION => value.parse().ok().map(Version).map(Proposal::EndTransition),
            _ => None,
        },
        _ => None,
    };
    hidden.unwrap_or(Proposal::Command(command))
}

fn from_hex<T: DeserializeOwned>(value: &str) -> Option<T> {
    codec::decode(&hex::decode(value).ok()?).ok()
}

/// Decodes an entry of any level.
///
/// # Errors
/// If the bytes are damaged, or from a newer release.
pub fn decode(data: &[u8]) -> Result<LogEntry, CodecError> {
    if let Some(entry) = data.strip_prefix(TYPED) {
        return codec::decode(entry);
    }
    let command: Command = codec::decode(data)?;
    let proposal = command.untimed().cloned().map(decode_proposal);
    Ok(match command {
        Command::Timed { wall_ms, observations, .. } => LogEntry { wall_ms: Some(wall_ms), observations, proposal },
        _ => LogEntry { wall_ms: None, observations: Vec::new(), proposal },
    })
}

/// Applies an encoded entry to a dictionary, without Raft and without recording its events.
///
/// # Errors
/// As [`decode`].
pub fn replay(data: &[u8], dictionary: &mut Dictionary) -> Result<(), CodecError> {
    if let Some(proposal) = decode(data)?.proposal {
        dictionary.apply_proposal(&proposal);
    }
    Ok(())
}

#[cfg(any(test, feature = "test-util"))]
impl Dictionary {
    /// Applies a command as a replay of the Raft log would.
    pub fn apply(
        &mut self,
        command: &Command,
    ) -> (keyval_messages::ownership::Applied, Vec<keyval_messages::events::Event>) {
        self.apply_proposal(&decode_proposal(command.untimed().unwrap_or(command).clone()))
    }
}

#[cfg(test)]
mod tests {
    use keyval_types::{Incarnation, NodeId};

    use super::*;
    use crate::backups::{Attempt, BackupChange, Completed, Failure, Plan};
    use crate::groups::GroupChange;

    fn timed(proposal: Proposal) -> LogEntry {
        LogEntry { wall_ms: Some(1), observations: Vec::new(), proposal: Some(proposal) }
    }

    /// Each proposal with the setting and value that release 0.3.0 stores, and its entry at level 10.
    fn cases() -> Vec<(Proposal, &'static str, &'static str, &'static str)> {
        let process = (NodeId(1), Incarnation(2));
        let plan = Plan { schedule: "1h".into(), target: "/b".into(), keep: 3 };
        let attempt = Attempt { node: "a".into(), scheduled_ms: 4, started_ms: 5 };
        let backup = Completed {
            node: "a".into(),
            location: "/b".into(),
            scheduled_ms: 4,
            cut_ms: 5,
            duration_ms: 6,
            paused_ms: Some(7),
            keys: 8,
            bytes: 9,
            warnings: vec!["w".into()],
            retention_error: Some("e".into()),
        };
        let failure = Failure { node: "a".into(), error: "e".into(), failed_ms: 4, retry_ms: 5, count: 6 };
        vec![
            (
                Proposal::Groups(GroupChange::Keep("jobs".into())),
                "groups.change",
                "a1644b656570646a6f6273",
                "a117a30001018002a16647726f757073a1644b656570646a6f6273",
            ),
            (
                Proposal::EndTransition(Version(7)),
                "lease_terms.transition",
                "7",
                "a117a30001018002a16d456e645472616e736974696f6e07",
            ),
            (
                Proposal::Backups(BackupChange::Register { process, plan: Some(plan), wall_ms: 4 }),
                "backup.change",
                "a100a30082010201a30062316801622f6202030204",
                "a117a30001018002a1674261636b757073a100a30082010201a30062316801622f6202030204",
            ),
            (
                Proposal::Backups(BackupChange::Start { process, number: 3, attempt }),
                "backup.change",
                "a101a300820102010302a300616101040205",
                "a117a30001018002a1674261636b757073a101a300820102010302a300616101040205",
            ),
            (
                Proposal::Backups(BackupChange::Complete { number: 3, backup }),
                "backup.change",
                "a102a2000301aa00616101622f6202040305040605070608070908816177096165",
                "a117a30001018002a1674261636b757073a102a2000301aa00616101622f6202040305040605070608070908816177096165",
            ),
            (
                Proposal::Backups(BackupChange::Fail { number: 3, failure }),
                "backup.change",
                "a103a2000301a5006161016165020403050406",
                "a117a30001018002a1674261636b757073a103a2000301a5006161016165020403050406",
            ),
        ]
    }

    #[test]
    fn a_change_that_level_9_stored_as_a_setting_is_read() {
        for (proposal, key, value, _) in cases() {
            let command = Some(Box::new(Command::Configure { key: key.into(), value: value.into() }));
            let stored = codec::encode(&Command::Timed { wall_ms: 1, observations: Vec::new(), command });
            assert_eq!(decode(&stored), Ok(timed(proposal)));
        }
    }

    #[test]
    fn level_10_entries_keep_their_bytes() {
        for (proposal, _, _, expected) in cases() {
            let stored = encode(timed(proposal.clone()));
            assert_eq!(hex::encode(&stored), expected, "{proposal:?}");
            assert_eq!(decode(&stored), Ok(timed(proposal)));
            assert!(codec::decode::<Command>(&stored).is_err(), "an older build must not misread the entry");
        }
    }

    #[test]
    fn a_command_is_stored_as_itself() {
        let bare = Command::Pause(None);
        let timed = |command| Command::Timed { wall_ms: 1, observations: Vec::new(), command };
        let malformed = Command::Configure { key: "groups.change".into(), value: "no CBOR".into() };
        for command in [bare.clone(), timed(Some(Box::new(bare))), timed(None), malformed] {
            let stored = codec::encode(&command);
            assert_eq!(encode(decode(&stored).unwrap()), stored, "{command:?}");
        }
    }
}
