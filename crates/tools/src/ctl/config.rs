//! `keyval ctl config`: shows and changes the mesh-wide settings.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use keyval_client::{Client, ClientError};
use keyval_control::ownership::CHANGEABLE;
use keyval_dictionary::operations::READ_ONLY;
use keyval_messages::client::Reply;
use keyval_messages::status::OrderDone;
use keyval_os::output::{complain, say_to, table};
use keyval_settings::{Scope, Settings, keys, park_for_failover};
use keyval_types::time_text;

use super::{POLL_INTERVAL, Session, render, to_json};
use crate::mesh_settings;

/// A shorter value of this setting takes effect only once the leases of the longer one have expired.
const FAILURE_TIMEOUT: &str = "failure_timeout";

/// The node settings that a parameter of `CONFIG SET` overrides.
const PARAMETERS: [(&str, &str); 3] =
    [("memory.max", "maxmemory"), ("memory.policy", "maxmemory-policy"), ("client.max_clients", "maxclients")];

const PARK: &str = "client.park";

/// Allows for an election and for slow commits, on top of the old leases.
const WAIT_MARGIN: Duration = Duration::from_secs(30);

/// Prints the settings that match a pattern, or else the mesh-wide ones.
pub(super) fn get(session: &mut Session<'_>, pattern: Option<&str>) -> Result<bool, ClientError> {
    let mesh_wide = keys().iter().filter(|key| key.scope != Scope::Node).map(|key| key.name);
    let patterns = pattern.map_or_else(|| mesh_wide.collect(), |pattern| vec![pattern]);
    let values = fetch(session.client, &patterns)?;
    if values.is_empty() {
        let pattern = pattern.unwrap_or("*");
        return Err(ClientError::Refused(format!("no setting matches {pattern}; config/default.toml lists them")));
    }
    say_to(session.output, if session.json { to_json(&values) } else { list(&values) });
    Ok(true)
}

/// Changes a setting. With `waits`, it returns once the new value is in effect, and fails if that takes unusually long.
pub(super) fn set(session: &mut Session<'_>, key: &str, value: &str, waits: bool) -> Result<bool, ClientError> {
    if let Some((_, parameter)) = PARAMETERS.iter().find(|(name, _)| *name == key) {
        return set_parameter(session, key, parameter, value);
    }
    let before = if key == FAILURE_TIMEOUT && waits { Some(fetch(session.client, &[key])?) } else { None };
    let done: OrderDone = session.client.json(&["MESH", "CONFIGURE", key, value])?;
    say_to(session.output, if session.json { to_json(&done) } else { render::done(&done) });
    if key == FAILURE_TIMEOUT {
        warn_of_short_park(session.client, value);
    }
    let Some(before) = before.filter(|_| done.lines != [format!("{key} is {value}")]) else { return Ok(true) };
    let (started, limit) = (Instant::now(), wait_limit(before.get(key).map(String::as_str)));
    while started.elapsed() < limit {
        let now = fetch(session.client, &[key])?;
        if now != before {
            if !session.json {
                say_to(session.output, format!("{key} is {}", now.get(key).map_or(value, String::as_str)));
            }
            return Ok(true);
        }
        thread::sleep(POLL_INTERVAL); // polling interval
    }
    Err(ClientError::Refused(format!(
        "{key} is still changing to {value} after {}s. The change goes on, and `keyval ctl status` shows what it waits for",
        limit.as_secs()
    )))
}

/// Changes a node setting for all nodes, as `CONFIG SET` does.
fn set_parameter(session: &mut Session<'_>, key: &str, parameter: &str, value: &str) -> Result<bool, ClientError> {
    let mut settings = Settings::default();
    settings.set(key, value).map_err(|why| ClientError::Refused(format!("{key}: {why}")))?;
    let shown =
        settings.entries().into_iter().find(|(name, _)| *name == key).map(|(_, value)| value).unwrap_or_default();
    let argument = match key {
        "memory.max" => settings.memory.max.to_string(),
        _ => shown.clone(),
    };
    session.client.call(&["CONFIG", "SET", parameter, &argument])?;
    let done = OrderDone { lines: vec![format!("{key} is {shown} on every node")] };
    say_to(session.output, if session.json { to_json(&done) } else { render::done(&done) });
    Ok(true)
}

/// Warns if the asked node's `client.park` has not followed the failure timeout, because it is set or the mesh keeps an old default.
fn warn_of_short_park(client: &mut Client, failure_timeout: &str) {
    let duration = |text: &str| time_text::parse_duration(text).ok();
    let Some(park) = mesh_settings::value(client, PARK) else { return };
    let needed = duration(failure_timeout).map(park_for_failover);
    if duration(&park).zip(needed).is_some_and(|(park, needed)| park < needed) {
        complain(format!(
            "warning: {PARK} is {park}, which is too short for a failover with this timeout, so clients will get errors \
             such as UNCERTAIN. Set {PARK} = \"auto\" on each node"
        ));
    }
}

/// How long to wait for a change from this failure timeout. Its leases last four timeouts, plus the clock drift.
fn wait_limit(old_timeout: Option<&str>) -> Duration {
    let old_timeout = old_timeout.and_then(|text| time_text::parse_duration(text).ok()).unwrap_or_default();
    old_timeout.saturating_mul(8).saturating_add(WAIT_MARGIN)
}

/// The values in effect at the asked node.
pub(super) fn fetch(client: &mut Client, patterns: &[&str]) -> Result<BTreeMap<String, String>, ClientError> {
    let command: Vec<&str> = ["CONFIG", "GET"].iter().chain(patterns).copied().collect();
    let Reply::Array(items) = client.call(&command)? else { return Ok(BTreeMap::new()) };
    let text = |reply: &Reply| match reply {
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    };
    Ok(items.chunks(2).filter_map(|pair| Some((text(pair.first()?), text(pair.get(1)?)))).collect())
}

fn list(values: &BTreeMap<String, String>) -> String {
    let scope = |name: &str| match keys().iter().find(|key| key.name == name).map(|key| key.scope) {
        _ if CHANGEABLE.contains(&name) || name == READ_ONLY => "mesh",
        Some(Scope::Mesh | Scope::Founding) => "mesh, fixed",
        Some(Scope::Node) => "node",
        None => "Redis parameter",
    };
    let mut rows = vec![["SETTING", "VALUE", "SCOPE"].map(String::from).to_vec()];
    rows.extend(values.iter().map(|(name, value)| vec![name.clone(), value.clone(), scope(name).to_owned()]));
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_outlasts_the_leases_of_the_old_timeout() {
        assert_eq!([Some("500ms"), Some("1m"), None].map(|old| wait_limit(old).as_secs()), [34, 510, 30]);
    }
}
