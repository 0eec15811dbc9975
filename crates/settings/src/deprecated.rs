//! Former names that releases 0.1.0 and 0.2.0 exported. Each forwards to the current name, and keyval itself uses none of them.

#![allow(deprecated, missing_docs)]

use keyval_messages::ownership::MeshSettings;

use crate::{MembershipSettings, PortSettings, Settings};

#[deprecated(note = "use `PortSettings`")]
pub type DoorSettings = PortSettings;

#[deprecated(note = "use `MembershipSettings`")]
pub type MeshDoor = MembershipSettings;

impl Settings {
    #[deprecated(note = "use `mesh_entries`")]
    pub fn of_mesh(settings: &MeshSettings) -> Vec<(&'static str, String)> {
        Self::mesh_entries(settings)
    }

    #[deprecated(note = "use `overridden_by_mesh`")]
    pub fn overruled(&self, settings: &MeshSettings) -> Vec<(&'static str, String, String)> {
        self.overridden_by_mesh(settings)
    }

    #[deprecated(note = "use `announces_only_loopback`")]
    pub fn is_out_of_reach(&self) -> bool {
        self.announces_only_loopback()
    }

    #[deprecated(note = "use `has_remote_peers`")]
    pub fn has_others(&self, known: &[String]) -> bool {
        self.has_remote_peers(known)
    }
}
