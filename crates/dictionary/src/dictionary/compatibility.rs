//! Replays changes of `compatibility`, and brings a mesh of an earlier release to this one's level and defaults.

use keyval_messages::events::{Event, EventKind};
use keyval_messages::ownership::Command;
use keyval_types::FeatureLevel;

use crate::compatibility::Compatibility;
use crate::dictionary::Dictionary;

impl Dictionary {
    /// The release whose defaults the mesh has used so far.
    pub fn compatibility(&self) -> Compatibility {
        self.compatibility
    }

    /// Whether the mesh lacks the feature level or the defaults with which this release serves.
    pub fn is_obsolete(&self) -> bool {
        self.feature_level < FeatureLevel::OLDEST_LIVE || self.compatibility < Compatibility::NEWEST
    }

    /// The next command that an obsolete mesh needs. Release 0.7.0 knows each of them, so a node
    /// that is absent may still return with it.
    ///
    /// # Errors
    /// When the users cannot keep their permissions within the limit on their rules.
    pub fn next_upgrade_step(&self) -> Result<Command, String> {
        if self.feature_level < FeatureLevel::OLDEST_LIVE {
            return Ok(Command::RaiseFeatureLevel(FeatureLevel::OLDEST_LIVE));
        }
        if self.compatibility.has_former_categories()
            && let Some(change) = self.users.pin_search_permissions()
        {
            self.changed_users(&change)?;
            return Ok(Command::ChangeUsers(change));
        }
        Ok(Command::Configure { key: Compatibility::KEY.into(), value: Compatibility::NEWEST.to_string() })
    }

    pub(super) fn change_compatibility(&mut self, value: &str) -> Result<Vec<Event>, String> {
        let key = Compatibility::KEY;
        let before = self.compatibility;
        let wanted: Compatibility = value.parse()?;
        if wanted == before {
            return Err(format!("{key} is {value} already"));
        }
        self.require_feature_level(wanted.required_level()).map_err(|why| format!("changing {key} {why}"))?;
        self.compatibility = wanted;
        let text = format!("{key} is {wanted} now, and was {before}");
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), text)])
    }
}

#[cfg(test)]
mod tests {
    use keyval_messages::ownership::{Applied, MeshSettings};
    use keyval_types::MeshId;
    use keyval_wire::codec;

    use super::*;
    use crate::dictionary::tests::{candidate, changed};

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
    fn a_logged_change_is_replayed_in_both_directions() {
        let mut dictionary = mesh(&[9]);
        assert!(matches!(dictionary.apply(&set("0.4")).0, Applied::Nothing(_)));

        changed(&mut dictionary, Command::RaiseFeatureLevel(FeatureLevel(10)));
        for value in ["0.4", "0.2"] {
            changed(&mut dictionary, set(value));
            assert_eq!(dictionary.compatibility.name(), value);
        }
    }

    #[test]
    fn every_earlier_mesh_reaches_the_present_defaults() {
        for level in 1..=12 {
            let mut dictionary = mesh(&[level]);
            while dictionary.is_obsolete() {
                let step = dictionary.next_upgrade_step().unwrap();
                changed(&mut dictionary, step);
            }
            assert_eq!(dictionary.feature_level(), FeatureLevel::OLDEST_LIVE);
        }
    }
}
