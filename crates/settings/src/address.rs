//! Finds the address that a node announces to others.
//!
//! A port that listens on a wildcard address (0.0.0.0) needs a concrete address for others to dial. Connecting a UDP socket to a
//! documentation address (RFC 5737, RFC 3849) reveals the source address of the default route, and sends nothing. Without a default
//! route, as in an isolated network, the routes to the `mesh.join` addresses are tried. Next comes a lookup of the host name, which
//! container engines write into the hosts file, and finally loopback. A host with several addresses, or behind a port mapping, should
//! set `announce`.
//!
//! A port on `[::]` accepts both IPv4 and IPv6. It announces an address of the peer port's family, if the host has one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

const ANY_IPV4: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const ANY_IPV6: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

/// The host:port to announce: the `announce` setting, with the listening port if it has none, or else the listening address.
pub(super) fn announced(listen: SocketAddr, announce: &str, others: &[String], prefer_ipv6: bool) -> String {
    match (announce, port_of(announce)) {
        ("", _) if listen.ip().is_unspecified() => {
            SocketAddr::new(own_address(listen.ip(), others, prefer_ipv6), listen.port()).to_string()
        }
        ("", _) => listen.to_string(),
        (host_and_port, Some(_)) => host_and_port.to_owned(),
        (host, None) if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{}", listen.port()),
        (host, None) => format!("{host}:{}", listen.port()),
    }
}

/// `listen`, or `[::]` in place of `0.0.0.0` if an IPv6 address is announced or the host has no other.
pub(super) fn widened(listen: SocketAddr, announce: &str, others: &[String]) -> SocketAddr {
    let announces_ipv6 = announce.starts_with('[') || announce.parse::<Ipv6Addr>().is_ok();
    let has_only_ipv6 = || find_address(ANY_IPV4, others).is_none() && find_address(ANY_IPV6, others).is_some();
    if listen.ip() == ANY_IPV4 && (announces_ipv6 || has_only_ipv6()) {
        SocketAddr::new(ANY_IPV6, listen.port())
    } else {
        listen
    }
}

/// Whether the address had to be detected, and detection found only one that other hosts cannot reach.
pub(super) fn is_out_of_reach(listen: SocketAddr, announce: &str, announced: &str) -> bool {
    let is_loopback = |address: &str| address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
    listen.ip().is_unspecified() && announce.is_empty() && is_loopback(announced)
}

/// Whether host:port is a loopback address.
pub(super) fn is_loopback_address(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Whether the text is a host or host:port other than a wildcard address.
pub(super) fn is_concrete(announce: &str) -> bool {
    let host = match announce.rsplit_once(':') {
        Some((host, port)) if port_of(announce).is_some() && port != "0" => host,
        Some(_) if announce.parse::<Ipv6Addr>().is_ok() => announce,
        Some(_) => return false,
        None => announce,
    };
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    let unspecified = bare.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    !bare.is_empty()
        && !unspecified
        && !bare.contains(|letter: char| letter.is_whitespace() || matches!(letter, '/' | ','))
}

/// The host name that the operating system reports.
pub(super) fn host_name() -> Option<String> {
    let name = rustix::system::uname().nodename().to_str().ok()?.to_owned();
    (!name.is_empty() && name != "localhost" && name != "(none)").then_some(name)
}

fn port_of(address: &str) -> Option<u16> {
    let (host, port) = address.rsplit_once(':')?;
    // Without brackets, the last part of an IPv6 address is no port.
    if host.contains(':') && !host.ends_with(']') {
        return None;
    }
    port.parse().ok()
}

fn own_address(listen: IpAddr, others: &[String], prefer_ipv6: bool) -> IpAddr {
    let found = families(listen, prefer_ipv6).iter().find_map(|any| find_address(*any, others));
    found.unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// The wildcard addresses of the families that a port on the wildcard `listen` accepts, the preferred one first.
fn families(listen: IpAddr, prefer_ipv6: bool) -> &'static [IpAddr] {
    match listen {
        IpAddr::V4(_) => &[ANY_IPV4],
        IpAddr::V6(_) if prefer_ipv6 => &[ANY_IPV6, ANY_IPV4],
        IpAddr::V6(_) => &[ANY_IPV4, ANY_IPV6],
    }
}

/// An address of this host that other hosts can dial, in the family of `listen`.
fn find_address(listen: IpAddr, others: &[String]) -> Option<IpAddr> {
    let outside = match listen {
        IpAddr::V4(_) => (Ipv4Addr::new(192, 0, 2, 1), 9).into(),
        IpAddr::V6(_) => (Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1), 9).into(),
    };
    let towards = |other: &String| {
        let places = other.to_socket_addrs().into_iter().flatten();
        let mut fit = places.filter(|place| place.is_ipv4() == listen.is_ipv4() && !place.ip().is_loopback());
        fit.find_map(|place| route_from(listen, place))
    };
    let by_route = || route_from(listen, outside).or_else(|| others.iter().find_map(towards));
    by_route().or_else(|| by_host_name(listen))
}

/// An IPv6 link-local address means nothing without the name of an interface, which differs from host to host.
fn is_dialable(address: IpAddr) -> bool {
    let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    !address.is_unspecified() && !address.is_loopback() && !is_link_local
}

fn route_from(any: IpAddr, other: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(other).ok()?;
    let address = socket.local_addr().ok()?.ip();
    is_dialable(address).then_some(address)
}

fn by_host_name(listen: IpAddr) -> Option<IpAddr> {
    let mut addresses = (host_name()?.as_str(), 0).to_socket_addrs().ok()?.map(|address| address.ip());
    addresses.find(|address| address.is_ipv4() == listen.is_ipv4() && is_dialable(*address))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announce(listen: &str, announce: &str) -> String {
        announced(listen.parse().unwrap(), announce, &[], false)
    }

    #[test]
    fn an_announced_address_has_a_host_and_a_port() {
        assert_eq!(announce("10.0.0.7:6234", ""), "10.0.0.7:6234");
        assert_eq!(announce("0.0.0.0:6234", "a.example"), "a.example:6234");
        assert_eq!(announce("0.0.0.0:6234", "a.example:7"), "a.example:7");
        assert_eq!(announce("[::]:6234", "2001:db8::1"), "[2001:db8::1]:6234");
        assert_eq!(announce("[::]:6234", "[2001:db8::1]:7"), "[2001:db8::1]:7");
        assert_eq!(announce("[::1]:6234", ""), "[::1]:6234");
    }

    #[test]
    fn a_dual_stack_port_announces_the_family_of_the_peer_port() {
        assert_eq!(families(ANY_IPV6, false), [ANY_IPV4, ANY_IPV6]);
        assert_eq!(families(ANY_IPV6, true), [ANY_IPV6, ANY_IPV4]);
        assert_eq!(families(ANY_IPV4, true), [ANY_IPV4]);
        assert!(!is_dialable("fe80::1".parse().unwrap()) && is_dialable("fd00::1".parse().unwrap()));
    }

    #[test]
    fn the_peer_port_accepts_ipv6_if_it_announces_an_ipv6_address() {
        let widened = |listen: &str, announce| widened(listen.parse().unwrap(), announce, &[]).to_string();
        assert_eq!(widened("0.0.0.0:1", "2001:db8::1"), "[::]:1");
        assert_eq!(widened("0.0.0.0:1", "[2001:db8::1]:7"), "[::]:1");
        assert_eq!(widened("10.0.0.7:1", "2001:db8::1"), "10.0.0.7:1");
    }

    #[test]
    fn a_host_without_a_network_is_detected() {
        let any: SocketAddr = "0.0.0.0:16234".parse().unwrap();
        assert!(is_out_of_reach(any, "", "127.0.0.1:16234"));
        assert!(!is_out_of_reach(any, "", "10.0.0.7:16234") && !is_out_of_reach(any, "localhost", "localhost:16234"));
        assert!(!is_out_of_reach("127.0.0.1:16234".parse().unwrap(), "", "127.0.0.1:16234"));
        assert!(["localhost:1", "127.0.0.1:1", "[::1]:1"].into_iter().all(is_loopback_address));
        assert!(!["drone:1", "10.0.0.7:1"].into_iter().any(is_loopback_address));
    }

    #[test]
    fn a_wildcard_address_is_not_concrete() {
        let found: SocketAddr = announce("0.0.0.0:6234", "").parse().unwrap();
        assert!(!found.ip().is_unspecified() && found.port() == 6234);
        for wrong in ["0.0.0.0", "0.0.0.0:6234", "[::]:6234", "a b", "a:0", "a:99999", ":6234", "http://a/"] {
            assert!(!is_concrete(wrong), "{wrong}");
        }
        for right in ["a", "10.0.0.7", "a.example:6234", "2001:db8::1", "[2001:db8::1]:7"] {
            assert!(is_concrete(right), "{right}");
        }
    }
}
