//! What a backup holds besides keys and function libraries: users, mesh-wide settings, key groups and search indexes.
//!
//! They are one more field of the manifest, which earlier releases ignore. So they need no new backup format.

use std::collections::BTreeMap;

use keyval_client::ClientError;
use keyval_control::backups::FullStatus;
use keyval_dictionary::compatibility::Compatibility;
use keyval_dispatch::mesh::SettingsReport;
use keyval_messages::client::Reply;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::Failure;
use super::connection::{Connection, is_transient};
use super::scalars::Blob;
use crate::transfer::indexes::IndexDefinition;

const INDEXES: &str = "search indexes";

/// The users, settings and key groups of a mesh, read just after the snapshot of its keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeshState {
    /// The lines of `ACL LIST`, which have the hashes of the passwords.
    pub users: Option<Vec<Blob>>,
    /// The settings and key groups.
    pub settings: Option<SettingsReport>,
    /// The release whose defaults the mesh used. Release 0.3.0 stores settings without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility: Option<String>,
    /// The value of `placement.spread`. Releases up to 0.6.0 store neither this nor `overrides`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spread: Option<String>,
    /// The node settings that `keyval ctl config set` had replaced on all nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overrides: Option<BTreeMap<String, String>>,
    /// The Unix time at which ranges of the mesh had last lost all their replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_loss_ms: Option<u64>,
    /// The definitions of the search indexes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub indexes: Vec<IndexDefinition>,
    /// Why any of these are missing.
    pub warnings: Vec<String>,
}

impl MeshState {
    /// The release whose defaults the mesh used. None if the backup has no settings.
    pub fn compatibility(&self) -> Option<Compatibility> {
        self.settings.as_ref()?;
        self.compatibility.as_deref().map_or(Some(Compatibility::V0_3), |name| name.parse().ok())
    }
}

/// A [`MeshState`] in a manifest. It is decoded only when it is needed, so that damage to it does not block a restore of the keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredState {
    json: String,
    checksum: String,
}

/// The fields of a reply to `MESH SETTINGS` that a [`SettingsReport`] lacks.
#[derive(Deserialize)]
struct SettingsReply {
    compatibility: Option<String>,
    spread: Option<String>,
    overrides: Option<BTreeMap<String, String>>,
}

impl MeshState {
    /// Reads as much as the connection's user may, and the node's release can tell.
    pub fn fetch(connection: &mut Connection) -> Result<Self, Failure> {
        let mut state = Self::default();
        match try_call(connection, &["ACL", "LIST"])? {
            Ok(reply) => state.users = Some(lines(reply)?),
            Err(why) => state.warnings.push(warning("users", "+acl|list", &why)),
        }
        match try_call(connection, &["MESH", "SETTINGS"])? {
            Ok(Reply::Bulk(json)) => {
                let bad_reply = |error: serde_json::Error| Failure::BadReply(error.to_string());
                let later: SettingsReply = serde_json::from_slice(&json).map_err(bad_reply)?;
                state.settings = Some(serde_json::from_slice(&json).map_err(bad_reply)?);
                state.compatibility = later.compatibility;
                state.spread = later.spread;
                state.overrides = later.overrides;
            }
            Ok(other) => return Err(Failure::BadReply(format!("{other:?}"))),
            Err(why) => state.warnings.push(warning("settings or key groups", "+mesh|settings", &why)),
        }
        match super::indexes::fetch(connection)? {
            Ok(indexes) => state.indexes = indexes,
            Err(why) => state.warnings.push(warning(INDEXES, "+mesh|indexes", &why)),
        }
        if let Ok(Reply::Bulk(json)) = try_call(connection, &["MESH", "STATUS"])? {
            state.last_loss_ms = serde_json::from_slice::<FullStatus>(&json).ok().and_then(|it| it.last_loss_ms);
        }
        Ok(state)
    }

    /// False if the mesh did not reveal its search indexes.
    pub fn has_indexes(&self) -> bool {
        !self.warnings.iter().any(|warning| warning.contains(INDEXES))
    }

    /// The parts that are present, named as the flags of `keyval restore`.
    pub fn parts(&self) -> Vec<&'static str> {
        let (has_users, has_settings) = (self.users.is_some(), self.settings.is_some());
        let parts = [("users", has_users), ("settings", has_settings), ("groups", has_settings)];
        parts.into_iter().filter_map(|(name, is_present)| is_present.then_some(name)).collect()
    }

    pub fn encode(&self) -> StoredState {
        let json = serde_json::to_string(self).expect("plain data always has an encoding");
        StoredState { checksum: checksum(&json), json }
    }

    /// Decodes a manifest's field. A backup of an earlier release has none, and so an empty state.
    pub fn decode(stored: Option<&StoredState>) -> Result<Self, Failure> {
        let Some(stored) = stored else { return Ok(Self::default()) };
        let state = serde_json::from_str(&stored.json).ok().filter(|_| checksum(&stored.json) == stored.checksum);
        state.ok_or_else(|| {
            Failure::Input(
                "BackupDamaged: the users, settings, key groups and search indexes in the manifest are damaged".into(),
            )
        })
    }
}

fn checksum(json: &str) -> String {
    format!("{:016x}", XxHash3_64::oneshot(json.as_bytes()))
}

fn warning(what: &str, rule: &str, refusal: &str) -> String {
    match refusal.starts_with("NOPERM") {
        true => format!("the backup has no {what}, because the user that took it lacks the permission {rule}"),
        false => format!("the backup has no {what}, because the node cannot list them; upgrade it ({refusal})"),
    }
}

/// Sends a command. The inner error is the node's permanent refusal.
pub fn try_call(connection: &mut Connection, args: &[impl AsRef<[u8]>]) -> Result<Result<Reply, String>, Failure> {
    match connection.call_with_retry(args) {
        Err(Failure::Mesh(ClientError::Refused(why))) if !is_transient(&why) => Ok(Err(why)),
        other => other.map(Ok),
    }
}

/// The lines of a reply to `ACL LIST`.
fn lines(reply: Reply) -> Result<Vec<Blob>, Failure> {
    let unexpected = || Failure::BadReply("ACL LIST".into());
    let Reply::Array(lines) = reply else { return Err(unexpected()) };
    lines
        .into_iter()
        .map(|line| if let Reply::Bulk(line) = line { Ok(Blob(line)) } else { Err(unexpected()) })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = concat!(
        r#"{"users":["user a on nopass",{"hex":"ff"}],"settings":{"parameters":{"hz":"20"},"#,
        r#""settings":{"node_expiry":"15m"},"pin_zero":false,"databases":{"1":{"policy":null,"limit":1048576}},"#,
        r#""groups":[{"name":"jobs","patterns":[{"Prefix":[113,58]}],"memory":{"policy":"allkeys-lru","limit":null}}],"#,
        r#""forbidden":[{"Key":[107]}],"default_has_node_password":true},"warnings":[]}"#,
    );

    fn stored() -> StoredState {
        StoredState { json: STORED.into(), checksum: checksum(STORED) }
    }

    #[test]
    fn the_stored_state_keeps_its_bytes() {
        assert_eq!(MeshState::decode(Some(&stored())).unwrap().encode(), stored());
    }

    #[test]
    fn a_changed_rule_is_noticed() {
        let changed = StoredState { json: STORED.replace(" on ", " off "), ..stored() };
        assert!(MeshState::decode(Some(&changed)).is_err());
    }
}
