//! Encodes and decodes the entries of the Raft log.
//!
//! An entry is stored as a [`Command`] if it is one, at every feature level. So an older build can
//! read a journal up to the command that raises the level beyond its own, and say so. Any other
//! proposal is stored as a [`LogEntry`] from [`FeatureLevel::TYPED_MESSAGES`], and in its
//! [`legacy`] form below. Decoding does not depend on the level, so all nodes apply the same change.

use keyval_messages::node::{LogEntry, Proposal};
use keyval_messages::ownership::Command;
use keyval_types::FeatureLevel;
use keyval_wire::codec::{self, CodecError};
use keyval_wire::legacy;
/// Decodes the texts in entries from which incidents take their causes.
pub(crate) use keyval_wire::legacy::control::evidence;

use crate::dictionary::Dictionary;

/// The CBOR header of variant 23 of an enum. [`Command`] has variants 0 to 16.
const TYPED: &[u8] = &[0xa1, 23];

/// Encodes an entry for a mesh that has committed `level`.
pub fn encode(entry: LogEntry, level: FeatureLevel) -> Vec<u8> {
    let is_command = matches!(entry.proposal, None | Some(Proposal::Command(_)));
    if level >= FeatureLevel::TYPED_MESSAGES && !is_command {
        return [TYPED, &codec::encode(&entry)].concat();
    }
    let LogEntry { wall_ms, observations, proposal } = entry;
    codec::encode(&match (wall_ms, proposal.map(legacy::control::encode_proposal)) {
        (None, Some(command)) => command,
        (_, command) => Command::Timed { wall_ms: wall_ms.unwrap_or(0), observations, command: command.map(Box::new) },
    })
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
    let proposal = command.untimed().cloned().map(legacy::control::decode_proposal);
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

#[cfg(test)]
mod tests {
    use keyval_types::{Incarnation, NodeId, Version};

    use super::*;
    use crate::backups::{Attempt, BackupChange, Completed, Failure, Plan};
    use crate::groups::GroupChange;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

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
    fn level_9_stores_a_change_as_a_setting() {
        for (proposal, key, value, _) in cases() {
            let command = Some(Box::new(Command::Configure { key: key.into(), value: value.into() }));
            let stored = codec::encode(&Command::Timed { wall_ms: 1, observations: Vec::new(), command });
            assert_eq!(encode(timed(proposal.clone()), FeatureLevel::KEY_GROUPS), stored, "{proposal:?}");
            assert_eq!(decode(&stored), Ok(timed(proposal)));
        }
    }

    #[test]
    fn level_10_entries_keep_their_bytes() {
        for (proposal, _, _, expected) in cases() {
            let stored = encode(timed(proposal.clone()), FeatureLevel::TYPED_MESSAGES);
            assert_eq!(hex(&stored), expected, "{proposal:?}");
            assert_eq!(decode(&stored), Ok(timed(proposal)));
            assert!(codec::decode::<Command>(&stored).is_err(), "an older build must not misread the entry");
        }
    }

    #[test]
    fn a_command_has_the_same_form_at_every_level() {
        let bare = Command::Pause(None);
        let timed = |command| Command::Timed { wall_ms: 1, observations: Vec::new(), command };
        let malformed = Command::Configure { key: "groups.change".into(), value: "no CBOR".into() };
        for command in [bare.clone(), timed(Some(Box::new(bare))), timed(None), malformed] {
            let stored = codec::encode(&command);
            for level in [FeatureLevel::BASE, FeatureLevel::KEY_GROUPS, FeatureLevel::TYPED_MESSAGES] {
                assert_eq!(encode(decode(&stored).unwrap(), level), stored, "{command:?}");
            }
        }
    }
}
