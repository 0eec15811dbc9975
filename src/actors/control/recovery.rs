//! Reads the last committed dictionary from the journal, without starting the Raft state machine.

use keyval_dictionary::Dictionary;
use keyval_dictionary::log_entry;
use keyval_messages::election::{Payload, Recovered};
use keyval_messages::ownership::Command;
use keyval_messages::peer::PeerKey;
use keyval_storage::journal::Journal;
use keyval_wire::codec;

/// The dictionary as of the last entry known to be committed, or `None` if the node has none yet.
pub fn committed_dictionary(recovered: &Recovered) -> Result<Option<Dictionary>, String> {
    let Some(snapshot) = &recovered.snapshot else { return Ok(None) };
    let unreadable = |error| format!("the dictionary cannot be read: {error}");
    let mut dictionary: Dictionary = codec::decode(&snapshot.data).map_err(unreadable)?;
    for entry in recovered.entries.iter().filter(|entry| entry.index <= recovered.hard.commit) {
        if let Payload::Command(data) = &entry.payload {
            log_entry::replay(data, &mut dictionary).map_err(unreadable)?;
        }
    }
    Ok(Some(dictionary))
}

/// The peer addresses of the other nodes on the stored roster.
pub fn peer_addresses(journal: &Journal) -> Result<Vec<String>, String> {
    let recovered = journal.recover().map_err(|error| error.to_string())?;
    let me = journal.identity().node;
    let roster = committed_dictionary(&recovered)?.map(|dictionary| dictionary.roster).unwrap_or_default();
    let others = roster.into_iter().filter(|(id, _)| *id != me);
    Ok(others.map(|(_, member)| member.node.addresses.peer).collect())
}

/// The key with which the mesh's nodes authenticate each other, as stored in the journal. Log entries beyond the stored commit
/// index count too, because that index may lag.
pub fn peer_key(recovered: &Recovered) -> Option<PeerKey> {
    let in_snapshot = codec::decode::<Dictionary>(&recovered.snapshot.as_ref()?.data).ok()?.peer_key;
    in_snapshot.or_else(|| {
        recovered.entries.iter().find_map(|entry| match &entry.payload {
            Payload::Command(data) => match log_entry::decode(data).ok()?.proposal?.command()? {
                Command::SetPeerKey(key) => Some(*key),
                _ => None,
            },
            _ => None,
        })
    })
}
