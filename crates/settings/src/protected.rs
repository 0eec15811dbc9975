//! `client.protected`: the addresses that a node without a password serves.

use std::net::IpAddr;

/// Which clients and new peers a node without a password accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtectedMode {
    /// `true`: only those on loopback.
    Loopback,
    /// `"private"`: also those at private, unique local and link-local addresses. The range of
    /// carrier-grade NAT, 100.64.0.0/10, is not private: a provider's other customers share it.
    Private,
    /// `false`: all.
    Off,
}

impl ProtectedMode {
    /// Whether a client or a peer at this address needs no password.
    pub fn admits(self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let is_private = match address {
            IpAddr::V4(address) => address.is_private() || address.is_link_local(),
            IpAddr::V6(address) => address.is_unique_local() || address.is_unicast_link_local(),
        };
        match self {
            Self::Loopback => address.is_loopback(),
            Self::Private => address.is_loopback() || is_private,
            Self::Off => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ProtectedMode::{Loopback, Off, Private};

    #[test]
    fn each_mode_admits_its_addresses_and_those_of_the_stricter_modes() {
        let loopback = "127.0.0.1 127.9.9.9 ::1 ::ffff:127.0.0.1";
        let private =
            "10.0.0.1 172.16.0.1 172.31.255.255 192.168.0.1 169.254.0.1 fc00::1 fd00::1 fe80::1 ::ffff:10.0.0.1";
        let public = "192.0.2.1 172.32.0.1 100.64.0.1 2001:db8::1 ::ffff:192.0.2.1 64:ff9b::10.0.0.1 ::10.0.0.1";
        for (addresses, expected) in
            [(loopback, [true; 3]), (private, [false, true, true]), (public, [false, false, true])]
        {
            for address in addresses.split(' ') {
                let admitted = [Loopback, Private, Off].map(|mode| mode.admits(address.parse().unwrap()));
                assert_eq!(admitted, expected, "{address}");
            }
        }
    }
}
