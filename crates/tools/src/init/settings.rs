//! The settings file: one text for the mesh, in which a few values are replaced for each host.

use std::ops::Range;

use keyval_settings::{Settings, check_value, keys};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::Choices;
use super::directory::file;
use super::host::Host;
use crate::config::{Report, quote};

const HEADING: &str = "# The settings of one node. docs/settings.md explains them, and lists the others.\n";

const ANNOUNCED: [&str; 4] = ["client.announce", "cluster.announce", "console.announce", "peer.announce"];

/// The keys that [`for_host`] replaces, besides [`ANNOUNCED`], with their comments.
const OF_HOST: [(&str, &str); 4] = [
    ("node.name", ""),
    ("node.zone", "The host's rack or availability zone."),
    ("mesh.join", ""),
    ("mesh.found", "True on exactly one host."),
];

/// The keys that name a file beside the settings file.
const FILES: [(&str, &str); 7] = [
    ("client.password_file", file::PASSWORD),
    ("mesh.secret_file", file::SECRET),
    ("mesh.next_secret_file", "next-secret"),
    ("mesh.previous_secret_file", "previous-secret"),
    ("tls.cert", file::CERTIFICATE),
    ("tls.key", file::KEY),
    ("tls.ca", file::CA),
];

/// Adds the settings of a mesh to those that were converted from Redis, and returns the file's text.
pub(super) fn template(report: &mut Report, choices: &Choices, has_users: bool) -> Result<String, String> {
    report.set("node.data_dir", "/var/lib/keyval", "");
    report.set("node.drained_file", "/var/lib/keyval/drained", "Keeps a drained node out of the mesh.");
    report.set("mesh.found_needs_all", true, "");
    report.set("log.format", report.value("log.format").unwrap_or("plain").to_owned(), "");
    for (key, name) in FILES.into_iter().chain(has_users.then_some(("acl.file", file::USERS))) {
        report.set(key, format!("$CONFIG_DIR/{name}"), "");
    }
    for (key, comment) in OF_HOST.into_iter().chain(ANNOUNCED.map(|key| (key, ""))) {
        report.set(key, "", comment);
    }
    if choices.backup.is_some() {
        report.set("backup.schedule", "@daily", "");
        report.set("backup.first_at_once", true, "");
    }
    let named =
        [("memory.max", &choices.memory), ("backup.target", &choices.backup), ("alerts.webhook", &choices.webhook)];
    for (key, value) in named {
        if let Some(value) = value {
            choose(report, key, value)?;
        }
    }
    for setting in &choices.others {
        let (key, value) = setting.split_once('=').ok_or("--set expects KEY=VALUE")?;
        choose(report, key.trim(), value)?;
    }
    if let Some(target) = report.value("backup.target")
        && !target.starts_with('/')
        && !target.contains("://")
    {
        return Err("the backup target must be an absolute path on the hosts, or s3://BUCKET/PREFIX".into());
    }
    Ok(format!("{HEADING}{}", report.body()))
}

fn choose(report: &mut Report, name: &str, value: &str) -> Result<(), String> {
    let is_managed = ANNOUNCED.contains(&name)
        || OF_HOST.iter().chain(&FILES).any(|(key, _)| *key == name)
        || matches!(name, "client.password" | "mesh.secret");
    if is_managed {
        return Err(format!("{name} cannot be chosen, because `keyval init` sets it for each host"));
    }
    let key = keys().iter().find(|key| key.name == name);
    let key = key.ok_or_else(|| format!("{name} is not a setting; docs/settings.md lists them"))?;
    // The node decides where "auto" is allowed, when the whole file is checked.
    if !value.eq_ignore_ascii_case("auto") {
        check_value(name, value).map_err(|why| format!("{name}: {why}"))?;
    }
    report.set(key.name, value, "");
    Ok(())
}

/// A host's part in the mesh.
pub(super) struct Place<'a> {
    pub host: &'a Host,
    pub zone: &'a str,
    /// The hosts in `mesh.join`.
    pub members: &'a [Host],
    pub is_founder: bool,
}

/// Fits the settings of the mesh, or of another host, to a host. Comments and all other values stay as they are.
pub(super) fn for_host(template: &str, place: &Place<'_>) -> Result<String, String> {
    let mut values = vec![("node.name", quote(&place.host.node_name())), ("node.zone", quote(place.zone.trim()))];
    values.extend(ANNOUNCED.map(|key| (key, quote(&place.host.to_string()))));
    with_members(&with_values(template, values)?, place.members, place.is_founder)
}

/// Replaces `mesh.join` and `mesh.found`.
pub(super) fn with_members(settings: &str, members: &[Host], is_founder: bool) -> Result<String, String> {
    let table = parse(settings)?;
    let written_port = find(&table, "peer.listen").and_then(|value| value.get_ref().as_str()).and_then(port_of);
    let peer_port = written_port.unwrap_or(Settings::default().peer.listen.port());
    let members: Vec<String> = members.iter().map(|member| quote(&member.with_port(peer_port))).collect();
    with_values(
        settings,
        vec![("mesh.join", format!("[{}]", members.join(", "))), ("mesh.found", is_founder.to_string())],
    )
}

fn parse(settings: &str) -> Result<DeTable<'_>, String> {
    DeTable::parse(settings)
        .map(Spanned::into_inner)
        .map_err(|error| format!("the settings are not TOML: {}", error.message()))
}

/// Replaces the values of some keys, which are given as TOML.
fn with_values(template: &str, values: Vec<(&str, String)>) -> Result<String, String> {
    let table = &parse(template)?;
    let mut edits: Vec<(Range<usize>, String)> = Vec::new();
    for (key, value) in values {
        match find(table, key) {
            Some(written) => edits.push((written.span(), value)),
            // Without these, a node would found a mesh of its own, none would, or a node would lack its zone.
            None if key == "mesh.join" || value == "true" || (key == "node.zone" && value != quote("")) => {
                return Err(format!("a host's {} must have a line for {key}", file::SETTINGS));
            }
            None => {}
        }
    }
    edits.sort_by_key(|(span, _)| span.start);
    let mut text = template.to_owned();
    for (span, value) in edits.into_iter().rev() {
        text.replace_range(span, &value);
    }
    Ok(text)
}

fn find<'a, 'text>(table: &'a DeTable<'text>, key: &str) -> Option<&'a Spanned<DeValue<'text>>> {
    let (section, name) = key.split_once('.')?;
    table.get(section)?.get_ref().as_table()?.get(name)
}

fn port_of(address: &str) -> Option<u16> {
    address.rsplit(':').next()?.parse().ok()
}
