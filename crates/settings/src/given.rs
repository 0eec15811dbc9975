//! Remembers which keys the operator has set, so that a node can warn about each one that its mesh overrides.

use keyval_messages::ownership::MeshSettings;

use crate::Settings;

/// The keys that a file, the environment or a flag has set, even if to their default.
#[derive(Clone, Debug, Default)]
pub struct GivenKeys {
    /// The keys that have a value.
    pub(crate) values: Vec<&'static str>,
    /// The keys that are "auto".
    pub(crate) auto: Vec<&'static str>,
}

/// Always equal: settings with the same values are the same, wherever those came from.
impl PartialEq for GivenKeys {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Settings {
    /// The settings that this node was given and that its mesh overrides, each as key, local value and effective value.
    pub fn ignored_in(&self, mesh: &MeshSettings) -> Vec<(&'static str, String, String)> {
        let overridden = self.overridden_by_mesh(mesh);
        let is_set =
            |key: &str| self.given.values.iter().chain(overridden.iter().map(|(key, ..)| key)).any(|set| *set == key);
        let pairs = Settings::mesh_entries(&self.mesh_settings()).into_iter().zip(Settings::mesh_entries(mesh));
        let ignored = pairs.filter(|(own, effective)| own != effective && is_set(own.0));
        ignored.map(|((key, own), (_, effective))| (key, own, effective)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_value_is_reported_as_ignored_only_if_it_was_given() {
        let mesh = MeshSettings { factor: 3, ..MeshSettings::default() };
        assert!(Settings::default().ignored_in(&mesh).is_empty());
        let mut given = Settings::default();
        given.given.values.push("replication.factor");
        assert_eq!(given.ignored_in(&mesh), [("replication.factor", "2".to_owned(), "3".to_owned())]);
    }
}
