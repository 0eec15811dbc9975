//! A node's address and password, as users give them to the tools.

use std::env;
use std::net::Ipv6Addr;

use percent_encoding::percent_decode_str;

/// The client port of a node with default settings.
const CLIENT_PORT: u16 = 6234;

const ONLY_DATABASE_ZERO: &str = "the URL may name only database 0, and takes no options";

const TLS_SCHEMES: [&str; 2] = ["rediss", "valkeys"];

/// The name of the environment variable that holds the client password. Like a node, the tools accept single underscores.
pub fn password_variable() -> &'static str {
    let names = ["KEYVAL__CLIENT__PASSWORD", "KEYVAL_CLIENT_PASSWORD"];
    names.into_iter().find(|name| env::var_os(name).is_some()).unwrap_or(names[0])
}

/// Completes `host`, `host:port`, `[ipv6]:port` or an IPv6 address to `host:port`. `None` if the text is none of these.
pub fn with_default_port(text: &str, default: u16) -> Option<String> {
    if text.parse::<Ipv6Addr>().is_ok() {
        return Some(format!("[{text}]:{default}"));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !text.ends_with(']') => (host, port.parse().ok()?),
        _ => (text, default),
    };
    let is_bracketed = host.starts_with('[') && host.ends_with(']');
    let is_foreign = |letter: char| letter.is_whitespace() || "/@".contains(letter) || letter == ':' && !is_bracketed;
    (!host.is_empty() && port != 0 && !host.contains(is_foreign)).then(|| format!("{host}:{port}"))
}

/// Whether an address is the path of a Unix socket.
pub(crate) fn is_socket_path(address: &str) -> bool {
    ["/", "./", "../"].iter().any(|start| address.starts_with(start))
}

/// The entries of a list of addresses or URLs. The scheme and login of a URL also apply to the bare addresses after it.
pub(crate) fn split_list(text: &str) -> Vec<String> {
    let text = text.trim();
    if !matches!(split_socket(text), Ok(None)) {
        return vec![text.to_owned()];
    }
    let mut entries = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let has_scheme = |after: &str| after.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme.trim()));
        let end = rest.match_indices(',').map(|(at, _)| at).find(|at| has_scheme(&rest[at + 1..]));
        let url = rest[..end.unwrap_or(rest.len())].trim();
        rest = end.map_or("", |end| &rest[end + 1..]);
        // A password may contain commas.
        let hosts_start = url.rfind('@').map(|at| at + 1).or(url.find("://").map(|at| at + 3)).unwrap_or(0);
        let (prefix, hosts) = url.split_at(hosts_start);
        let hosts = hosts.split(',').map(str::trim).filter(|host| !host.is_empty());
        entries.extend(hosts.map(|host| format!("{prefix}{host}")));
    }
    if entries.is_empty() { vec![text.to_owned()] } else { entries }
}

fn is_scheme(text: &str) -> bool {
    ["redis", "rediss", "valkey", "valkeys"].iter().any(|scheme| text.eq_ignore_ascii_case(scheme))
}

/// The node that `--at` names.
#[derive(PartialEq, Eq)]
pub struct Endpoint {
    /// `host:port`, or the path of a Unix socket.
    pub address: String,
    /// The client password, if there is one.
    pub password: Option<String>,
    /// Whether the URL's scheme asks for TLS. None for a bare address and for a Unix socket.
    pub tls: Option<bool>,
}

impl Endpoint {
    /// Parses an address, the path of a Unix socket, or a `redis://`, `rediss://` or `unix://` URL. A password in the URL overrides `password`.
    ///
    /// # Errors
    /// What is wrong with the text. The message does not repeat it, because it may hold a password.
    pub fn parse(text: &str, password: Option<&str>) -> Result<Self, String> {
        Self::parse_with_port(text, password, CLIENT_PORT).map_err(|why| format!("--at: {why}"))
    }

    /// Like [`Self::parse`], for a server with another default port.
    ///
    /// # Errors
    /// As [`Self::parse`], without the name of the flag.
    pub fn parse_with_port(text: &str, password: Option<&str>, default_port: u16) -> Result<Self, &'static str> {
        if let Some((path, from_url)) = split_socket(text.trim())? {
            return Ok(Self {
                address: path.to_owned(),
                password: from_url.or(password.map(str::to_owned)),
                tls: None,
            });
        }
        let (host, from_url) = match text.trim().split_once("://") {
            Some((scheme, rest)) => split_url(scheme, rest)?,
            None => (text.trim(), None),
        };
        let host = match host.strip_prefix(':').unwrap_or(host).parse::<u16>() {
            Ok(port) => format!("127.0.0.1:{port}"),
            Err(_) => host.to_owned(),
        };
        let address = with_default_port(&host, default_port)
            .ok_or("expected HOST, HOST:PORT or redis://[:PASSWORD@]HOST[:PORT], or a socket as /PATH or ./PATH")?;
        let tls = text
            .split_once("://")
            .map(|(scheme, _)| TLS_SCHEMES.contains(&scheme.trim().to_ascii_lowercase().as_str()));
        Ok(Self { address, password: from_url.or(password.map(str::to_owned)), tls })
    }
}

/// The path and the password, if the text names a Unix socket.
fn split_socket(text: &str) -> Result<Option<(&str, Option<String>)>, &'static str> {
    if is_socket_path(text) {
        return Ok(Some((text, None)));
    }
    let Some((_, rest)) = text.split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("unix")) else {
        return Ok(None);
    };
    let (credentials, path) = match rest.rfind("@/") {
        _ if rest.starts_with('/') => ("", rest),
        Some(end) => (&rest[..end], &rest[end + 1..]),
        None => return Err("expected unix://[:PASSWORD@]/PATH, with an absolute path"),
    };
    let (path, options) = path.split_once('?').unwrap_or((path, ""));
    if !matches!(options, "" | "db=0") {
        return Err(ONLY_DATABASE_ZERO);
    }
    Ok(Some((path, password_in(credentials)?)))
}

/// The host (with its port, if any) and the password of a URL.
fn split_url<'a>(scheme: &str, rest: &'a str) -> Result<(&'a str, Option<String>), &'static str> {
    match scheme.to_ascii_lowercase().as_str() {
        "redis" | "valkey" | "rediss" | "valkeys" => {}
        _ => return Err("a URL must start with redis://, rediss://, valkey://, valkeys:// or unix://"),
    }
    let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (host, database) = rest.split_once('/').unwrap_or((rest, ""));
    if !matches!(database, "" | "0") {
        return Err(ONLY_DATABASE_ZERO);
    }
    Ok((host, password_in(credentials)?))
}

/// As in redis-cli, credentials without a colon are the password.
fn password_in(credentials: &str) -> Result<Option<String>, &'static str> {
    let (_, password) = credentials.split_once(':').unwrap_or(("", credentials));
    let password = percent_decode_str(password).decode_utf8().map_err(|_| "the password is not valid UTF-8")?;
    Ok((!password.is_empty()).then(|| password.into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_entries_of_a_list_share_the_scheme_and_login_before_them() {
        for (text, entries) in [
            ("a", "a"),
            (" a:1, [::1]:2 ,\r", "a:1 [::1]:2"),
            ("rediss://u:p,w@a,b:2/0", "rediss://u:p,w@a rediss://u:p,w@b:2/0"),
            ("redis://:x@a, REDISS://:y@b,c", "redis://:x@a REDISS://:y@b REDISS://:y@c"),
            ("/run/a,b.sock", "/run/a,b.sock"),
            (",", ","),
        ] {
            assert_eq!(split_list(text).join(" "), entries);
        }
    }

    #[test]
    fn addresses_and_urls_name_a_host_a_port_and_a_password() {
        for (text, address, password) in [
            ("db:7", "db:7", "flag"),
            ("db\r", "db:6234", "flag"),
            (":7", "127.0.0.1:7", "flag"),
            ("7", "127.0.0.1:7", "flag"),
            ("::1", "[::1]:6234", "flag"),
            ("[::1]", "[::1]:6234", "flag"),
            ("[::1]:7", "[::1]:7", "flag"),
            ("redis://db", "db:6234", "flag"),
            ("redis://:p%40ss@db:7/0", "db:7", "p@ss"),
            ("valkey://default:a:b@[::1]:7/", "[::1]:7", "a:b"),
            ("redis://secret@db", "db:6234", "secret"),
            ("/run/keyval.sock", "/run/keyval.sock", "flag"),
            ("./keyval.sock", "./keyval.sock", "flag"),
            ("unix:///run/a:b@/k.sock", "/run/a:b@/k.sock", "flag"),
            ("unix://app:p%40ss@/run/k.sock?db=0", "/run/k.sock", "p@ss"),
        ] {
            let endpoint = Endpoint::parse(text, Some("flag")).unwrap();
            assert_eq!((endpoint.address.as_str(), endpoint.password.as_deref()), (address, Some(password)), "{text}");
        }
    }

    #[test]
    fn the_scheme_decides_about_tls() {
        let tls = |text| Endpoint::parse(text, None).unwrap().tls;
        let texts = ["db", "redis://db", "REDISS://db", " valkeys://db"];
        assert_eq!(texts.map(tls), [None, Some(false), Some(true), Some(true)]);
    }

    #[test]
    fn a_refusal_names_the_cause_and_not_the_password() {
        for (text, why) in [
            ("http://db", "redis://"),
            ("redis://:hunter2@db/3", "database 0"),
            ("unix://:hunter2@k.sock", "absolute"),
            ("unix://:hunter2@/k.sock?db=3", "database 0"),
            ("hunter2@db", "HOST:PORT"),
            ("db:port", "HOST:PORT"),
            ("", "HOST:PORT"),
        ] {
            let error = Endpoint::parse(text, None).err().expect(text);
            assert!(error.contains(why) && !error.contains("hunter2"), "{error}");
        }
    }
}
