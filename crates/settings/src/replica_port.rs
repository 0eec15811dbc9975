//! The addresses of the replica port, which follow from those of the cluster port unless they are set.

use std::net::{Ipv6Addr, SocketAddr};

use keyval_messages::ownership::Role;

use crate::text::{Text, is_same_name};
use crate::{Settings, address};

/// How far the replica port lies above the cluster port by default.
const PORT_OFFSET: u16 = 2_000;

const DEFAULT_PORT: u16 = 9234;

/// The value of `cluster.replica_listen`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaListen {
    /// The address of `cluster.listen`, with a higher port.
    #[default]
    Auto,
    Off,
    At(SocketAddr),
}

impl Text for ReplicaListen {
    fn read(text: &str) -> Result<Self, String> {
        if is_same_name(text, "auto") {
            return Ok(Self::Auto);
        }
        // YAML turns an unquoted `off` into `false`.
        if is_same_name(text, "off") || is_same_name(text, "false") {
            return Ok(Self::Off);
        }
        let address = SocketAddr::read_with_default(text, &(Ipv6Addr::UNSPECIFIED, DEFAULT_PORT).into());
        address.map(Self::At).map_err(|expected| format!("{expected}, or auto or off"))
    }

    fn show(&self) -> String {
        match self {
            Self::Auto => "auto".into(),
            Self::Off => "off".into(),
            Self::At(address) => address.show(),
        }
    }
}

impl Settings {
    /// The address on which the replica port listens. None if the node has no such port.
    pub fn replica_listen_address(&self) -> Option<SocketAddr> {
        if self.cluster.is_off || self.node.role != Role::Drone {
            return None;
        }
        match self.cluster.replica_listen {
            ReplicaListen::Auto => {
                let port = self.cluster.listen.port().checked_add(PORT_OFFSET)?;
                Some(SocketAddr::new(self.cluster.listen.ip(), port))
            }
            ReplicaListen::Off => None,
            ReplicaListen::At(address) => Some(address),
        }
    }

    /// The address at which clients reach the replica port, given the one that the cluster port announces.
    pub fn replica_address(&self, cluster_address: &str) -> Option<String> {
        let listen = self.replica_listen_address()?;
        if !self.cluster.replica_announce.is_empty() {
            return Some(address::announced(listen, &self.cluster.replica_announce, &[], false));
        }
        let (host, cluster_port) = cluster_address.rsplit_once(':')?;
        let port = match self.cluster.replica_listen {
            // A port mapping is expected to shift both ports alike.
            ReplicaListen::Auto => cluster_port.parse::<u16>().ok()?.checked_add(PORT_OFFSET)?,
            _ => listen.port(),
        };
        Some(format!("{host}:{port}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(listen: &str, announce: &str) -> Option<(String, String)> {
        let mut settings = Settings::default();
        settings.set("cluster.replica_listen", listen).unwrap();
        settings.set("cluster.replica_announce", announce).unwrap();
        Some((settings.replica_listen_address()?.to_string(), settings.replica_address("[::1]:7235")?))
    }

    #[test]
    fn the_replica_port_follows_the_cluster_port_unless_it_is_set() {
        for (listen, announce, expected) in [
            ("auto", "", ["[::]:9234", "[::1]:9235"]),
            ("AUTO", "b.example", ["[::]:9234", "b.example:9234"]),
            ("7500", "", ["[::]:7500", "[::1]:7500"]),
            ("10.0.0.1", "b.example:1", ["10.0.0.1:9234", "b.example:1"]),
        ] {
            assert_eq!(addresses(listen, announce), Some(expected.map(str::to_owned).into()));
        }
        assert_eq!([addresses("off", "b:1"), addresses("false", "")], [None, None]);
    }
}
