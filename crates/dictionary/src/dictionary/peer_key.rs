//! Stores the peer key, the secret with which nodes authenticate each other. The node that founds a mesh puts it in the first
//! dictionary; in an upgraded mesh the commander proposes it.

use keyval_messages::events::{Event, EventKind};
use keyval_messages::peer::PeerKey;
use keyval_types::FeatureLevel;

use crate::dictionary::Dictionary;

impl Dictionary {
    /// Whether the mesh has no key for authenticating peers yet, although its feature level allows storing one.
    pub fn lacks_peer_key(&self) -> bool {
        self.peer_key.is_none() && self.feature_level >= FeatureLevel::SECURITY
    }

    pub(super) fn set_peer_key(&mut self, key: PeerKey) -> Result<Vec<Event>, String> {
        if !self.lacks_peer_key() {
            return Err("the mesh has a peer key already, or its feature level is too low".into());
        }
        self.peer_key = Some(key);
        let text = "a key with which the nodes authenticate each other is stored".to_owned();
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), text)])
    }
}
