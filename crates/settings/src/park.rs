//! `client.park`, the time for which commands wait, whose default grows with a very long failure timeout.

use std::time::Duration;

use crate::Settings;

pub(super) const PARK: &str = "client.park";

/// A failover takes up to two failure timeouts. The third is for sending the commands again.
const PARK_TIMEOUTS: u32 = 3;

/// The shortest `client.park` that hides a failover from the clients.
pub fn park_for_failover(failure_timeout: Duration) -> Duration {
    failure_timeout * PARK_TIMEOUTS
}

impl Settings {
    /// How long a command waits for its range in a mesh with this failure timeout.
    pub fn park(&self, failure_timeout: Duration) -> Duration {
        let own = self.client.park;
        let is_fixed = self.given.values.contains(&PARK) || own != Settings::default().client.park;
        if is_fixed { own } else { own.max(park_for_failover(failure_timeout)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Sources, load_with_log_format};

    fn load(flags: &[(&str, &str)]) -> Settings {
        let flags = flags.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let sources = Sources { file: None, environment: Some(Vec::new()), flags };
        load_with_log_format(&sources, None, &mut Vec::new()).0.unwrap()
    }

    #[test]
    fn commands_wait_for_30_s_or_three_failure_timeouts_unless_the_time_is_set() {
        let park_ms =
            |settings: &Settings| [100, 500, 12_000].map(|ms| settings.park(Duration::from_millis(ms)).as_millis());
        let following = [30_000, 30_000, 36_000];
        assert_eq!(park_ms(&load(&[])), following);
        assert_eq!(park_ms(&load(&[(PARK, "1.5s")])), [1_500; 3]);
        assert_eq!(park_ms(&load(&[(PARK, "auto")])), following);
    }
}
