//! The reply of `INFO`.

use std::collections::BTreeMap;

use keyval_client::{Client, with_brackets};

use crate::migrate::{Error, Result};

pub struct Info(BTreeMap<String, String>);

/// A point in the replication stream of a primary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub replication_id: String,
    pub offset: u64,
}

impl Info {
    pub fn parse(text: &str) -> Self {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    pub fn fetch(client: &mut Client, section: &str) -> Result<Self> {
        Ok(Self::parse(&client.text(&["INFO", section]).map_err(Error::source)?))
    }

    /// The value of an `INFO` field, or an empty string if it is missing.
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn is_keyval(&self) -> bool {
        self.0.contains_key("keyval_version")
    }

    /// The fields whose names start with `prefix`, by the rest of the name.
    pub fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.iter().filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?, value.as_str())))
    }

    /// The server's replication id and offset. `None` if it is a replica.
    pub fn position(&self) -> Option<Position> {
        let offset = self.text("master_repl_offset").parse().ok().filter(|_| self.text("role") == "master")?;
        Some(Position { replication_id: self.text("master_replid").to_owned(), offset })
    }

    /// Whether the server has this replication stream, or continues it after a failover.
    pub fn continues(&self, replication_id: &str) -> bool {
        [self.text("master_replid"), self.text("master_replid2")].contains(&replication_id)
    }

    /// The address of a replica's primary.
    pub fn primary(&self) -> Option<String> {
        (self.text("role") == "slave").then(|| address(self.text("master_host"), self.text("master_port")))
    }

    /// The addresses of the replicas that listen on a port.
    pub fn replicas(&self) -> Vec<String> {
        let replica = |(_, list)| Some(address(item(list, "ip")?, item(list, "port").filter(|port| *port != "0")?));
        self.with_prefix("slave").filter_map(replica).collect()
    }
}

/// One value of a field like `calls=3,usec=10`.
pub fn item<'a>(list: &'a str, name: &str) -> Option<&'a str> {
    list.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

pub fn address(host: &str, port: &str) -> String {
    with_brackets(&format!("{host}:{port}")).to_string()
}
