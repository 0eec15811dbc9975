//! The hosts on the command line, and their further names.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use keyval_os::output::complain;
use rustls::pki_types::DnsName;

use super::directory::file;

/// The longest `node.name`.
const MAX_NAME_LENGTH: usize = 64;

/// A DNS name in lower case, or an IP address. It is safe as a file name and as a word of a shell command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Host(String);

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Ok(address) = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
            if address.is_unspecified() {
                return Err("expected the address of one host".into());
            }
            return Ok(Self(address.to_string()));
        }
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        match DnsName::try_from(name.as_str()) {
            Ok(_) => Ok(Self(name)),
            Err(_) => Err("expected a host name or an IP address, without a port".into()),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Host {
    /// The path of one of the host's files, relative to the mesh's directory.
    pub fn file(&self, name: &str) -> PathBuf {
        Path::new(&self.0).join(name)
    }

    pub fn with_port(&self, port: u16) -> String {
        if self.0.contains(':') { format!("[{self}]:{port}") } else { format!("{self}:{port}") }
    }

    pub fn node_name(&self) -> String {
        let name: String = self.0.replace(':', "-").chars().take(MAX_NAME_LENGTH).collect();
        name.trim_matches(['-', '.', '_']).to_owned()
    }

    /// Whether the host is the one of an announced address.
    pub fn has_address(&self, address: &str) -> bool {
        address.rsplit_once(':').and_then(|(host, _)| host.parse::<Self>().ok()).as_ref() == Some(self)
    }

    /// Whether the name means whichever machine uses it.
    fn is_loopback(&self) -> bool {
        let is_localhost = self.0 == "localhost" || self.0.ends_with(".localhost");
        is_localhost || self.0.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }

    /// What the host's certificate must cover: its name, the addresses of that name, and its aliases.
    pub fn names(&self, aliases: &[Alias]) -> Vec<String> {
        let mut names = vec![self.0.clone()];
        match (self.0.as_str(), 0).to_socket_addrs() {
            Ok(addresses) => names.extend(addresses.map(|address| address.ip().to_string())),
            Err(_) => complain(format_args!(
                "warning: {self} has no address here; if clients connect by address, pass --alias {self}=ADDRESS"
            )),
        }
        let own = aliases.iter().filter(|alias| alias.host.as_ref().is_none_or(|host| host == self));
        names.extend(own.map(|alias| alias.name.0.clone()));
        names
    }
}

/// A further name or address of one host, or of all.
#[derive(Clone, Debug)]
pub(super) struct Alias {
    host: Option<Host>,
    name: Host,
}

impl FromStr for Alias {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((host, name)) => Ok(Self { host: Some(host.parse()?), name: name.parse()? }),
            None => Ok(Self { host: None, name: text.parse()? }),
        }
    }
}

/// A host, and the one that takes its place.
#[derive(Clone, Debug)]
pub(super) struct Replacement {
    pub old: Host,
    pub new: Host,
}

impl FromStr for Replacement {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (old, new) = text.split_once('=').unwrap_or((text, text));
        Ok(Self { old: old.parse()?, new: new.parse()? })
    }
}

/// Checks that the members of a mesh are different machines that can reach each other by these names.
pub(super) fn check_distinct(members: &[Host]) -> Result<(), String> {
    if let Some(local) = members.iter().find(|host| host.is_loopback()).filter(|_| members.len() > 1) {
        return Err(format!(
            "the other hosts cannot reach {local}; name it as they do, or use `keyval local` for a mesh on one machine"
        ));
    }
    let mut owners = BTreeMap::new();
    for host in members {
        let addresses = (host.0.as_str(), 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip());
        // Debian maps a machine's own name to a loopback address.
        for address in addresses.filter(|address| !address.is_loopback()) {
            if let Some(other) = owners.insert(address, host).filter(|other| *other != host) {
                return Err(format!("{other} and {host} are the same host, with the address {address}"));
            }
        }
    }
    Ok(())
}

/// Checks that the hosts differ, and that the zones and aliases are theirs.
pub(super) fn check_list(hosts: &[Host], zones: &[String], aliases: &[Alias]) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for host in hosts {
        if !seen.insert(host) {
            return Err(format!("the host {host} is listed twice"));
        }
        if file::AT_TOP.contains(&host.0.as_str()) {
            return Err(format!("{host} is the name of one of the mesh's files; name the host with its domain"));
        }
    }
    if !zones.is_empty() && zones.len() != hosts.len() {
        return Err(format!("--zones needs one zone for each of the {} hosts, and has {}", hosts.len(), zones.len()));
    }
    match aliases.iter().filter_map(|alias| alias.host.as_ref()).find(|host| !seen.contains(host)) {
        Some(stranger) => Err(format!("--alias names {stranger}, which is not one of the hosts")),
        None => Ok(()),
    }
}
