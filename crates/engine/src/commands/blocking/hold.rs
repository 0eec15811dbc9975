//! For how long a head is asked to hold an `Await`.

use std::time::Duration;

const MIN_HOLD: Duration = Duration::from_millis(500);
const MAX_HOLD: Duration = Duration::from_secs(30);

/// The time starts at `client.park`, and doubles while nothing happens, so that idle clients cost next to nothing.
pub fn hold(park: Duration, idle_replies: u32) -> Duration {
    let first = park.max(MIN_HOLD);
    first.saturating_mul(2_u32.saturating_pow(idle_replies)).min(MAX_HOLD.max(first))
}
