//! Reads the settings of a mesh on which a tool's own behaviour depends.

use keyval_client::Client;
use keyval_messages::client::Reply;
use keyval_messages::ownership::MeshSettings;

/// The value in effect at the asked node. None if the node lacks the setting, or the user may not read it.
pub fn value(client: &mut Client, key: &str) -> Option<String> {
    match client.call(&["CONFIG", "GET", key]).ok()? {
        Reply::Array(pair) => match pair.get(1)? {
            Reply::Bulk(value) => Some(String::from_utf8_lossy(value).into_owned()),
            _ => None,
        },
        _ => None,
    }
}

/// `replication.factor`, or its default if the node does not tell.
pub fn replication_factor(client: &mut Client) -> u8 {
    let factor = value(client, "replication.factor").and_then(|value| value.parse().ok());
    factor.unwrap_or_else(|| MeshSettings::default().factor)
}
