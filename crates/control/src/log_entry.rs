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
