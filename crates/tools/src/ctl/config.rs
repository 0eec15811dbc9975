//! `keyval ctl config`: shows and changes the mesh-wide settings.

use std::collections::BTreeMap;
use std::thread;

use keyval_client::{Client, ClientError};
use keyval_machines::ownership::CHANGEABLE;
use keyval_messages::client::Reply;
use keyval_messages::status::OrderDone;
use keyval_os::output::{say_to, table};
use keyval_settings::{Scope, keys};

use super::{POLL_INTERVAL, Session, render, to_json};

/// A shorter value of this setting takes effect only once the leases of the longer one have expired.
const FAILURE_TIMEOUT: &str = "failure_timeout";

/// Prints the settings that match a pattern, or else the mesh-wide ones.
pub(super) fn get(session: &mut Session<'_>, pattern: Option<&str>) -> Result<bool, ClientError> {
    let mesh_wide = || keys().iter().filter(|key| key.scope != Scope::Node).map(|key| key.name).collect();
    let patterns: Vec<&str> = pattern.map_or_else(mesh_wide, |pattern| vec![pattern]);
    let values = fetch(session.client, &patterns)?;
    if values.is_empty() {
        let pattern = pattern.unwrap_or("*");
        return Err(ClientError::Refused(format!("no setting matches {pattern}; config/default.toml lists them")));
    }
    say_to(session.output, if session.json { to_json(&values) } else { list(&values) });
    Ok(true)
}

/// Changes a setting. With `waits`, it returns only once the new value is in effect.
pub(super) fn set(session: &mut Session<'_>, key: &str, value: &str, waits: bool) -> Result<bool, ClientError> {
    let before = if key == FAILURE_TIMEOUT && waits { Some(fetch(session.client, &[key])?) } else { None };
    let done: OrderDone = session.client.json(&["MESH", "CONFIGURE", key, value])?;
    say_to(session.output, if session.json { to_json(&done) } else { render::done(&done) });
    let Some(before) = before.filter(|_| done.lines != [format!("{key} is {value}")]) else { return Ok(true) };
    loop {
        let now = fetch(session.client, &[key])?;
        if now != before {
            if !session.json {
                say_to(session.output, format!("{key} is {}", now.get(key).map_or(value, String::as_str)));
            }
            return Ok(true);
        }
        thread::sleep(POLL_INTERVAL); // polling interval
    }
}

/// The values in effect at the asked node.
fn fetch(client: &mut Client, patterns: &[&str]) -> Result<BTreeMap<String, String>, ClientError> {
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
        _ if CHANGEABLE.contains(&name) => "mesh",
        Some(Scope::Mesh | Scope::Founding) => "mesh, fixed",
        Some(Scope::Node) => "node",
        None => "Redis parameter",
    };
    let mut rows = vec![["SETTING", "VALUE", "SCOPE"].map(String::from).to_vec()];
    rows.extend(values.iter().map(|(name, value)| vec![name.clone(), value.clone(), scope(name).to_owned()]));
    table(&rows)
}
