//! The `[sentinel]` section, and `client.discovery`.

use super::text::{Text, clean};

/// `[sentinel]`.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct SentinelSettings {
    pub names: Vec<String>,
    pub open_discovery: bool,
}

impl Default for SentinelSettings {
    fn default() -> Self {
        Self { names: vec!["mymaster".into()], open_discovery: false }
    }
}

/// Which clients the client port gives the discovery replies of Cluster and Sentinel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Discovery {
    /// All but those that are known to guess the kind of server from them.
    #[default]
    Auto,
    /// All clients alike.
    All,
    /// None: the port is a standalone server.
    Off,
}

/// Service names, separated by commas.
pub(super) struct ServiceNames(Vec<String>);

impl Text for ServiceNames {
    fn read(text: &str) -> Result<Self, String> {
        let names = clean(text).split(',').map(str::trim).filter(|name| !name.is_empty());
        let names: Vec<String> = names.map(str::to_owned).collect();
        match names.iter().any(|name| name.contains(char::is_whitespace)) {
            true => Err("expected names without spaces, separated by commas".into()),
            false => Ok(Self(names)),
        }
    }

    fn show(&self) -> String {
        self.0.join(",")
    }
}

impl From<Vec<String>> for ServiceNames {
    fn from(names: Vec<String>) -> Self {
        Self(names)
    }
}

impl From<ServiceNames> for Vec<String> {
    fn from(names: ServiceNames) -> Self {
        names.0
    }
}
