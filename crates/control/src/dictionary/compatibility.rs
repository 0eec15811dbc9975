//! Applies an operator's change of the release whose defaults the mesh uses.

use keyval_messages::events::{Event, EventKind};

use crate::compatibility::Compatibility;
use crate::dictionary::Dictionary;

impl Dictionary {
    /// The value that an operator's text asks for. None if the mesh has it already.
    pub(super) fn changed_compatibility(&self, value: &str) -> Result<Option<Compatibility>, String> {
        let wanted: Compatibility = value.parse()?;
        if wanted == self.compatibility {
            return Ok(None);
        }
        let key = Compatibility::KEY;
        self.require_feature_level(wanted.required_level()).map_err(|why| format!("changing {key} {why}"))?;
        Ok(Some(wanted))
    }

    pub(super) fn change_compatibility(&mut self, value: &str) -> Result<Vec<Event>, String> {
        let key = Compatibility::KEY;
        let before = self.compatibility;
        self.compatibility = self.changed_compatibility(value)?.ok_or_else(|| format!("{key} is {value} already"))?;
        let text = format!("{key} is {} now, and was {before}", self.compatibility);
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), text)])
    }
}

#[cfg(test)]
mod tests {
    use keyval_messages::config::ConfigChange;
    use keyval_messages::ownership::{Applied, Command, MeshSettings};
    use keyval_types::{FeatureLevel, MeshId};
    use keyval_wire::codec;

    use super::*;
    use crate::compatibility::effective_config;
    use crate::dictionary::tests::{candidate, changed};
    use crate::redis_version::RedisVersion;

    /// A mesh that was founded at the first of these feature levels, and has committed the others.
    fn mesh(levels: &[u16]) -> Dictionary {
        let settings = MeshSettings { ranges: 16, ..MeshSettings::default() };
        let mut dictionary = Dictionary::bootstrap_at(FeatureLevel(levels[0]), MeshId(7), settings, candidate(1, 1));
        for level in &levels[1..] {
            changed(&mut dictionary, Command::RaiseFeatureLevel(FeatureLevel(*level)));
        }
        dictionary
    }

    fn set(value: &str) -> Command {
        Command::Configure { key: Compatibility::KEY.into(), value: value.into() }
    }

    #[test]
    fn an_upgraded_mesh_keeps_the_value_of_its_last_release_also_in_a_snapshot() {
        let histories: [(&[u16], &str); 13] = [
            (&[1], "0.2"),
            (&[1, 8, 10], "0.2"),
            (&[8, 10], "0.2"),
            (&[9], "0.3"),
            (&[8, 9, 10], "0.3"),
            (&[9, 10], "0.3"),
            (&[10], "0.4"),
            (&[10, 11], "0.4"),
            (&[11], "0.5"),
            (&[11, 12], "0.5"),
            (&[12], "0.6"),
            (&[12, 13], "0.6"),
            (&[13], "0.7"),
        ];
        for (levels, expected) in histories {
            let dictionary = mesh(levels);
            assert_eq!(dictionary.compatibility.name(), expected, "{levels:?}");
            assert_eq!(codec::decode::<Dictionary>(&codec::encode(&dictionary)).unwrap(), dictionary, "{levels:?}");
        }
    }

    #[test]
    fn the_value_changes_in_both_directions_once_every_node_knows_it() {
        let mut dictionary = mesh(&[9]);
        assert_eq!(dictionary.would_configure(Compatibility::KEY, "0.3"), Ok(false));
        assert!(dictionary.would_configure(Compatibility::KEY, "0.4").unwrap_err().contains("needs feature level 10"));
        assert!(matches!(dictionary.apply(&set("0.4")).0, Applied::Nothing(_)));

        changed(&mut dictionary, Command::RaiseFeatureLevel(FeatureLevel::COMPATIBILITY));
        for value in ["0.4", "0.2"] {
            changed(&mut dictionary, set(value));
            assert_eq!(dictionary.compatibility.name(), value);
        }
    }

    #[test]
    fn an_upgraded_mesh_reports_redis_8_only_once_every_node_can_and_the_operator_asks() {
        let version = |dictionary: &Dictionary| RedisVersion::of(dictionary).to_string();
        let mut dictionary = mesh(&[10]);
        assert!(dictionary.would_configure(Compatibility::KEY, "0.5").unwrap_err().contains("needs feature level 11"));
        changed(&mut dictionary, Command::RaiseFeatureLevel(FeatureLevel::REDIS_VERSION));
        assert_eq!(version(&dictionary), "7.2.4");
        changed(&mut dictionary, set("0.5"));
        assert_eq!(version(&dictionary), "8.4.0");
        assert_eq!(version(&mesh(&[11])), "8.4.0");
    }

    #[test]
    fn a_parameter_has_its_old_default_unless_it_is_set() {
        let name = "stream-node-max-bytes";
        let value = |dictionary: &Dictionary| effective_config(dictionary).remembered.get(name).cloned();
        let mut dictionary = mesh(&[8, 10]);
        assert_eq!(value(&dictionary).as_deref(), Some("0"));
        assert_eq!(value(&mesh(&[10])), None);
        let change = ConfigChange::Remember { name: name.into(), value: "512".into() };
        changed(&mut dictionary, Command::ChangeConfig(vec![change]));
        assert_eq!(value(&dictionary).as_deref(), Some("512"));
    }
}
