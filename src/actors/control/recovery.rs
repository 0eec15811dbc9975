//! What a node that begins remembers of its mesh: the dictionary as its journal has it.

use crate::machines::dictionary::Dictionary;
use crate::messages::election::{Payload, Recovered};
use crate::types::NodeId;
use crate::wire::codec;

/// The dictionary as of the last record that was known to be committed; none before the node has one.
///
/// # Errors
/// In words, where it cannot be read.
pub fn agreed(recovered: &Recovered) -> Result<Option<Dictionary>, String> {
    let Some(snapshot) = &recovered.snapshot else { return Ok(None) };
    let unread = |error| format!("the dictionary cannot be read: {error}");
    let mut dictionary: Dictionary = codec::decode(&snapshot.data).map_err(unread)?;
    for entry in recovered.entries.iter().filter(|entry| entry.index <= recovered.hard.commit) {
        if let Payload::Command(data) = &entry.payload {
            dictionary.apply(&codec::decode(data).map_err(unread)?);
        }
    }
    Ok(Some(dictionary))
}

/// Where the others listen for their peers.
///
/// # Errors
/// In words, where it cannot be read.
pub fn others(recovered: &Recovered, me: NodeId) -> Result<Vec<String>, String> {
    let roster = agreed(recovered)?.map(|dictionary| dictionary.roster).unwrap_or_default();
    let others = roster.into_iter().filter(|(id, _)| *id != me);
    Ok(others.map(|(_, member)| member.node.addresses.peer).collect())
}
