//! The defaults that depend on the mesh: those of an earlier release, and the time for which commands wait.

use std::time::Duration;

use keyval_control::compatibility::{Compatibility, Subject};

use crate::{AllSettings, Settings, keys};

pub(super) const PARK: &str = "client.park";

/// A failover takes up to two failure timeouts. The third is for sending the commands again.
const PARK_TIMEOUTS: u32 = 3;

/// The shortest `client.park` that hides a failover from the clients.
pub fn park_for_failover(failure_timeout: Duration) -> Duration {
    failure_timeout * PARK_TIMEOUTS
}

impl AllSettings {
    /// These settings in a mesh that keeps the defaults of a release. Keys that a source has set stay as they are.
    pub fn with_defaults_of(&self, compatibility: Compatibility) -> Self {
        let mut settings = Self { compatibility, ..self.clone() };
        let kept = compatibility.kept_defaults().filter(|change| change.subject == Subject::Setting);
        for change in kept.filter(|change| !self.is_set(change.name)) {
            let key = keys().iter().find(|key| key.name == change.name).expect("a key of the table");
            (key.read)(&mut settings, change.before).expect("a valid value");
            settings.given.values.push(key.name);
            if let Some(container) = &mut settings.container {
                container.stop_deriving(key.name);
            }
        }
        settings
    }

    /// How long a command waits for its range in a mesh with this failure timeout.
    pub fn park(&self, failure_timeout: Duration) -> Duration {
        let own = self.client.park;
        let is_fixed = self.given.values.contains(&PARK) || own != Settings::default().client.park;
        if is_fixed { own } else { own.max(park_for_failover(failure_timeout)) }
    }

    /// Whether a source has set the key, if only to "auto". A program that builds its settings in code names no keys, so a value
    /// other than the default counts too.
    fn is_set(&self, name: &str) -> bool {
        let is_derived = self.container.as_ref().is_some_and(|container| container.derives(name));
        let differs = |key: &crate::Key| key.name == name && (key.show)(self) != (key.show)(&Self::default());
        self.given.values.contains(&name)
            || self.given.auto.contains(&name)
            || !is_derived && keys().iter().any(differs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Container, Discovery, Ordering, Sources, load_with_log_format};

    const GIB: usize = 1 << 30;

    fn load(flags: &[(&str, &str)]) -> AllSettings {
        let flags = flags.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let sources = Sources { file: None, environment: Some(Vec::new()), flags };
        load_with_log_format(&sources, Some(Container::new(GIB as u64, 1)), &mut Vec::new()).0.unwrap()
    }

    #[test]
    fn the_table_has_the_new_defaults_and_valid_old_ones() {
        let kept = Compatibility::V0_2.kept_defaults().filter(|change| change.subject == Subject::Setting);
        for change in kept {
            assert_eq!(load(&[(change.name, change.after)]), load(&[]), "{}", change.name);
            let shown = |settings: AllSettings| settings.entries().into_iter().find(|(key, _)| *key == change.name);
            let old = shown(load(&[]).with_defaults_of(Compatibility::V0_2));
            assert_eq!(old, shown(load(&[(change.name, change.before)])));
        }
    }

    #[test]
    fn a_mesh_of_0_2_derives_no_limit_from_the_container_unless_it_is_asked_to() {
        let derived = load(&[]).memory.max;
        assert!((1..GIB).contains(&derived));
        let old = load(&[]).with_defaults_of(Compatibility::V0_2);
        assert_eq!((old.memory.max, old.client.memory_limit, old.derived_limits()), (0, 2 * GIB, None));
        assert_eq!(load(&[]).with_defaults_of(Compatibility::V0_3).memory.max, derived);
        assert_eq!(load(&[("memory.max", "auto")]).with_defaults_of(Compatibility::V0_2).memory.max, derived);
    }

    #[test]
    fn a_key_that_is_set_keeps_its_value_even_if_that_is_the_new_default() {
        let old = load(&[("client.ordering", "causal")]).with_defaults_of(Compatibility::V0_2);
        assert_eq!((old.client_ordering, old.client_discovery), (Ordering::Causal, Discovery::All));

        let mut built = Settings::default();
        built.memory.max = GIB;
        assert_eq!(AllSettings::from(built).with_defaults_of(Compatibility::V0_2).memory.max, GIB);
    }

    #[test]
    fn commands_wait_for_three_failure_timeouts_unless_the_time_is_set() {
        let park_ms =
            |settings: &AllSettings| [100, 500, 2_000].map(|ms| settings.park(Duration::from_millis(ms)).as_millis());
        let following = [1_500, 1_500, 6_000];
        assert_eq!(park_ms(&load(&[])), following);
        assert_eq!(park_ms(&load(&[(PARK, "1.5s")])), [1_500; 3]);
        assert_eq!(park_ms(&load(&[]).with_defaults_of(Compatibility::V0_3)), [1_500; 3]);
        assert_eq!(park_ms(&load(&[(PARK, "auto")]).with_defaults_of(Compatibility::V0_3)), following);
    }
}
