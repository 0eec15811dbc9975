//! Converts the addresses, ports and TLS directives. Only the port that takes the place of Redis's is reachable from other hosts.
//! With `port 0`, no other port serves clients at all.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use keyval_settings::Settings;

use super::conversion::Conversion;
use super::report::Verdict;
use super::syntax::Directive;

const REDIS_PORT: u16 = 6379;
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const ANY_IPV4: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
/// The wildcard address at which keyval accepts both IPv4 and IPv6.
const ANY: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

const LOCAL_PORT: &str = "Redis had no such port, so it is local.";
const CLOSED_PORT: &str = "From port 0.";
const LOCAL_PEER_PORT: &str = "Local, because the peer port gives access to all data. To add nodes on other hosts, set \
    mesh.secret and mesh.join, and listen on an address that they reach (docs/install.md).";

impl Conversion {
    pub(super) fn listeners(&mut self) -> Result<(), String> {
        let ip = self.take("bind").map(|bind| self.bind_address(&bind)).transpose()?.unwrap_or(ANY);
        let directive = self.take("port");
        let plain_port = directive.as_ref().map_or(Ok(REDIS_PORT), Directive::port)?;
        let address = self.port(plain_port)?.map(|port| SocketAddr::new(ip, port));
        let is_cluster = self.take_yes("cluster-enabled")?.is_some();
        self.set_local_ports(address);
        self.socket(is_cluster)?;
        if let Some(directive) = directive.filter(|_| plain_port == 0) {
            self.close_ports(&directive, address.is_some(), is_cluster)?;
        }
        match address {
            Some(address) if is_cluster => {
                let comment = "From bind, port and cluster-enabled: cluster clients come here.";
                self.report.set("cluster.listen", address, comment);
            }
            Some(address) => {
                self.report.set("client.listen", address, "From bind and port, or their defaults in Redis.")
            }
            None => {}
        }
        if !is_cluster {
            self.keep_packed();
        }
        self.announce("client.announce", &["replica-announce-ip"], "replica-announce-port")?;
        let has_tls = self.report.value("tls.cert").is_some();
        let port = if has_tls { "cluster-announce-tls-port" } else { "cluster-announce-port" };
        self.announce("cluster.announce", &["cluster-announce-ip", "cluster-announce-hostname"], port)
    }

    pub(super) fn keep_packed(&mut self) {
        let comment = "As in a standalone Redis, all keys stay together, and are limited to one node's memory \
                       and one core. To spread them at any time, while clients are served: \
                       keyval ctl config set placement.spread always (docs/shards.md).";
        self.report.set("placement.spread", "never", comment);
    }

    fn socket(&mut self, is_cluster: bool) -> Result<(), String> {
        let permissions = self.take("unixsocketperm");
        let Some(socket) = self.take_enabled("unixsocket") else {
            if let Some(unused) = permissions {
                self.report.note(Verdict::Unnecessary, &unused, "There is no unixsocket.");
            }
            return Ok(());
        };
        self.report.convert(&socket, "client.socket", self.path(&socket)?)?;
        if is_cluster {
            self.report.review(&socket, "The socket serves all keys, like the client port. It redirects no client.");
        }
        let Some(permissions) = permissions else { return Ok(()) };
        let bits = u32::from_str_radix(permissions.text()?, 8).ok().filter(|bits| *bits <= 0o777);
        let bits = bits.ok_or_else(|| permissions.error("expected octal digits, up to 777"))?;
        // The node's own user always has access.
        self.report.convert(&permissions, "client.socket_permissions", format!("{:o}", bits | 0o600))
    }

    /// Closes every way to the keys over TCP, as `port 0` has. The caller then opens the one for
    /// `tls-port`.
    fn close_ports(&mut self, port: &Directive, has_tls_port: bool, is_cluster: bool) -> Result<(), String> {
        let has_socket = self.report.value("client.socket").is_some();
        if !has_socket && !has_tls_port {
            return Err(port.error("0 needs unixsocket or tls-port, or no client could connect"));
        }
        if !has_socket && is_cluster {
            let data_dir = self.report.value("node.data_dir").map_or(Settings::default().node.data_dir, PathBuf::from);
            let comment = "For keyval's tools, in place of the client port. Only the node's user can connect.";
            self.report.set("client.socket", data_dir.join("keyval.sock").display(), comment);
        }
        self.report.set("client.listen", "off", CLOSED_PORT);
        self.report.set("cluster.listen", "off", CLOSED_PORT);
        // With TLS, the console demands of its users what the TLS port does.
        if !has_tls_port {
            self.report.set("console.api", false, "From port 0: the web console would serve the keys over TCP.");
        }
        Ok(())
    }

    fn set_local_ports(&mut self, taken: Option<SocketAddr>) {
        let defaults = Settings::default();
        for (key, default, comment) in [
            ("client.listen", defaults.client.listen, LOCAL_PORT),
            ("cluster.listen", defaults.cluster.listen, LOCAL_PORT),
            ("console.listen", defaults.console.listen, LOCAL_PORT),
            ("peer.listen", defaults.peer.listen, LOCAL_PEER_PORT),
        ] {
            let port = default.port() + u16::from(taken.is_some_and(|taken| taken.port() == default.port()));
            self.report.set(key, SocketAddr::new(LOOPBACK, port), comment);
        }
    }

    /// Picks the one listening address that replaces the list in Redis's `bind` directive.
    fn bind_address(&mut self, bind: &Directive) -> Result<IpAddr, String> {
        let addresses = bind.list()?.into_iter().map(parse_bind_address).collect::<Option<Vec<_>>>();
        let addresses =
            addresses.ok_or_else(|| bind.error("expected IP addresses; replace a host name with its address"))?;
        let (ip, warning) = match (addresses.contains(&ANY_IPV4), addresses.contains(&ANY)) {
            (true, true) => (ANY, None),
            (true, false) => (ANY_IPV4, None),
            (false, true) => (ANY, Some("keyval also accepts IPv4 connections at [::], which Redis did not.".into())),
            (false, false) => {
                let external = addresses.iter().find(|ip| !ip.is_loopback());
                let ip = external.or(addresses.first()).copied().unwrap_or(LOOPBACK);
                let is_complete = addresses.iter().all(|other| *other == ip || external.is_none());
                let warning = format!("keyval listens on one address, here {ip}. Clients must use that one.");
                (ip, (!is_complete || addresses.is_empty()).then_some(warning))
            }
        };
        if let Some(warning) = warning {
            self.report.review(bind, warning);
        }
        Ok(ip)
    }

    /// The port for clients, given the value of `port`. None if Redis had no TCP port.
    fn port(&mut self, port: u16) -> Result<Option<u16>, String> {
        if let Some(tls_port) = self.take_enabled("tls-port") {
            if port != 0 {
                let reason = format!(
                    "Redis also accepted plain connections, on port {port}. keyval has one client port, which now requires TLS. \
                     tls.mode = \"optional\" would accept both kinds on it."
                );
                self.report.review(&tls_port, reason);
            }
            self.tls(&tls_port)?;
            return tls_port.port().map(Some);
        }
        for unused in self.remaining.extract_if(.., |it| it.name.starts_with("tls-")).collect::<Vec<_>>() {
            match matches!(unused.name.as_str(), "tls-replication" | "tls-cluster") && unused.is_yes()? {
                true => self.report.review(&unused, "TLS is off without tls-port. tls.cert turns it on for all ports."),
                false => self.report.note(Verdict::Unnecessary, &unused, "TLS is off, because there is no tls-port."),
            }
        }
        Ok(Some(port).filter(|port| *port != 0))
    }

    fn tls(&mut self, tls_port: &Directive) -> Result<(), String> {
        for (name, key) in [("tls-cert-file", "tls.cert"), ("tls-key-file", "tls.key"), ("tls-ca-cert-file", "tls.ca")]
        {
            if let Some(file) = self.take_enabled(name) {
                self.report.convert(&file, key, self.path(&file)?)?;
            }
        }
        if self.report.value("tls.cert").is_none() {
            return Err(tls_port.error("needs tls-cert-file"));
        }
        let directive = self.take("tls-auth-clients");
        let choice = directive.as_ref().map_or(Ok("yes"), |it| it.choice(&["yes", "no", "optional"]))?;
        if choice == "yes" && self.report.value("tls.ca").is_none() {
            return Err(directive.as_ref().unwrap_or(tls_port).error(
                "client certificates are required, so keyval needs tls-ca-cert-file; join the files of tls-ca-cert-dir into one",
            ));
        }
        self.report.set("tls.require_client_cert", choice == "yes", "From tls-auth-clients, whose default is yes.");
        Ok(())
    }

    /// Sets `key` to the address that Redis announces. `hosts` and `port` name the directives; a later one in `hosts` overrides an
    /// earlier one.
    fn announce(&mut self, key: &'static str, hosts: &[&str], port: &str) -> Result<(), String> {
        let mut hosts: Vec<Directive> = hosts.iter().filter_map(|name| self.take_enabled(name)).collect();
        let Some(host) = hosts.pop() else { return Ok(()) };
        let address = match (host.text()?, self.take_enabled(port)) {
            (name, None) => name.to_owned(),
            (name, Some(port)) if name.contains(':') => format!("[{name}]:{}", port.port()?),
            (name, Some(port)) => format!("{name}:{}", port.port()?),
        };
        self.report.convert(&host, key, address)
    }
}

/// Parses an address of `bind`. A leading `-`, with which Redis skips an address that the host lacks, is ignored.
pub(super) fn parse_bind_address(text: &str) -> Option<IpAddr> {
    match text.strip_prefix('-').unwrap_or(text) {
        "*" => Some(ANY_IPV4),
        "::*" => Some(ANY),
        name if name.eq_ignore_ascii_case("localhost") => Some(LOOPBACK),
        address => address.parse().ok(),
    }
}
