//! Parses a libpq connection string: a `postgres://` URL, or `keyword=value` pairs.
//!
//! The driver's own parser lacks most TLS modes and appends hosts where libpq replaces them. It only gets the parameters
//! that are not handled here. No error message quotes the password.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;

use super::error::describe;

const SCHEMES: [&str; 2] = ["postgres://", "postgresql://"];
const DEFAULT_PORT: u16 = 5432;

/// Parameters that are accepted with these values, because they describe what the driver does anyway.
const IMPLIED: &[(&str, &[&str])] = &[
    ("client_encoding", &["UTF8", "utf8", "UTF-8", "utf-8", "auto"]),
    ("gssencmode", &["disable", "prefer"]),
    ("sslcompression", &["0"]),
    ("sslsni", &["1"]),
];

/// A parsed connection string.
pub struct Options {
    pub hosts: Vec<Host>,
    pub tls: TlsOptions,
    pub target: Target,
    /// All other parameters, which the driver handles itself.
    pub driver: Config,
    /// `host[:port]/database`. Data directories record it, so it must stay the same for a given string.
    pub place: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// A host name, an IP address, or the directory of a Unix socket.
    pub name: String,
    /// `hostaddr`, which replaces the lookup of the name.
    pub address: Option<IpAddr>,
    pub port: u16,
}

impl Host {
    pub fn is_unix(&self) -> bool {
        self.address.is_none() && self.name.starts_with('/')
    }
}

pub struct TlsOptions {
    /// `None` if the string has no `sslmode`. The mode then depends on the server's address.
    pub mode: Option<SslMode>,
    /// `sslrootcert`, unless it is `system`.
    pub root_file: Option<PathBuf>,
    /// `sslcert` and `sslkey`.
    pub identity: Option<(PathBuf, PathBuf)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SslMode {
    Disable,
    Allow,
    Prefer,
    VerifyCa,
    /// Verifies the certificate and the host name. `sslmode=require` is treated as this too.
    VerifyFull,
}

/// The kind of server to accept: libpq's `target_session_attrs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
    PreferStandby,
}

/// Whether the text is a PostgreSQL URL.
pub fn is_url(text: &str) -> bool {
    SCHEMES.iter().any(|scheme| text.starts_with(scheme))
}

/// Parses a URL or `keyword=value` pairs. `default_password` applies if the text has no password.
pub fn parse(text: &str, default_password: Option<Vec<u8>>) -> Result<Options, String> {
    let pairs = match SCHEMES.iter().find_map(|scheme| text.strip_prefix(scheme)) {
        Some(rest) => url_pairs(rest)?,
        None => keyword_pairs(text).ok_or("expected a URL such as postgres://user:password@host/database")?,
    };
    let place = place(&pairs);
    // As in libpq, the last value wins and an empty one means the default.
    let mut parameters = Parameters(pairs.into_iter().collect());
    parameters.0.retain(|_, value| !value.is_empty());
    let password = parameters.0.remove("password").or(default_password);
    let (hosts, tls, target) = (parameters.hosts()?, parameters.tls()?, parameters.target()?);
    let mut driver = parameters.into_driver_config()?;
    if let Some(password) = password {
        driver.password(password);
    }
    Ok(Options { hosts, tls, target, driver, place })
}

type Pairs = Vec<(String, Vec<u8>)>;

/// Splits `[user[:password]@][host[:port],...][/database][?name=value&...]`.
fn url_pairs(url: &str) -> Result<Pairs, String> {
    let decode = |text: &str| percent_decode_str(text).collect::<Vec<u8>>();
    let (credentials, rest) = split_credentials(url);
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    let mut pairs = vec![("user", decode(user)), ("password", decode(password)), ("dbname", decode(database))];
    if !authority.is_empty() {
        let (hosts, ports): (Vec<_>, Vec<_>) = authority.split(',').map(split_port).collect::<Result<_, _>>()?;
        pairs.extend([("host", decode(&hosts.join(","))), ("port", decode(&ports.join(",")))]);
    }
    let mut pairs: Pairs = pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        pairs.push(match parameter.split_once('=').ok_or("a parameter has no \"=\"")? {
            ("ssl", "true") => ("sslmode".into(), "require".into()),
            (name, value) => (percent_decode_str(name).decode_utf8_lossy().into(), decode(value)),
        });
    }
    Ok(pairs)
}

/// Splits a URL into its credentials and the rest at the first `@`, unless that `@` is in the value of a query parameter.
fn split_credentials(url: &str) -> (&str, &str) {
    let is_in_query =
        |before: &str| before.contains('/') && before.split_once('?').is_some_and(|(_, query)| query.contains('='));
    url.split_once('@').filter(|(before, _)| !is_in_query(before)).unwrap_or(("", url))
}

fn split_port(host: &str) -> Result<(&str, &str), &'static str> {
    let Some(bracketed) = host.strip_prefix('[') else { return Ok(host.split_once(':').unwrap_or((host, ""))) };
    let split = bracketed.split_once("]:").or_else(|| Some((bracketed.strip_suffix(']')?, "")));
    split.ok_or("an IPv6 address must have the form [address] or [address]:port")
}

/// Splits `name=value name='quoted value'`, where a backslash escapes the next character.
fn keyword_pairs(mut text: &str) -> Option<Pairs> {
    let mut pairs = Pairs::new();
    while !text.trim().is_empty() {
        let (name, rest) = text.split_once('=')?;
        let name = Some(name.trim()).filter(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'))?;
        let quoted = rest.trim_start().strip_prefix('\'');
        let (mut characters, mut value) = (quoted.unwrap_or(rest.trim_start()).chars(), String::new());
        loop {
            match (characters.next(), quoted.is_some()) {
                (None, true) => return None,
                (None, false) | (Some('\''), true) => break,
                (Some(space), false) if space.is_whitespace() => break,
                (Some('\\'), _) => value.extend(characters.next()),
                (Some(character), _) => value.push(character),
            }
        }
        pairs.push((name.to_owned(), value.into()));
        text = characters.as_str();
    }
    Some(pairs)
}

fn place(pairs: &Pairs) -> String {
    let values = |wanted: &'static str| {
        pairs.iter().filter(move |(name, _)| name == wanted).map(|(_, value)| String::from_utf8_lossy(value))
    };
    let first = |name| values(name).next().and_then(|list| list.split(',').next().map(str::to_owned));
    let last = |name| values(name).rfind(|value| !value.is_empty());
    let host = first("host").or_else(|| first("hostaddr")).unwrap_or_default();
    let port = first("port").and_then(|port| port.parse::<u16>().ok()).filter(|port| *port != DEFAULT_PORT);
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    format!("{host}{port}/{}", last("dbname").or_else(|| last("user")).unwrap_or_default())
}

/// The parameters that have not been consumed yet.
struct Parameters(BTreeMap<String, Vec<u8>>);

impl Parameters {
    fn take(&mut self, name: &str) -> Result<Option<String>, String> {
        self.0.remove(name).map(String::from_utf8).transpose().map_err(|_| format!("{name} is not UTF-8"))
    }

    fn take_list(&mut self, name: &str) -> Result<Vec<String>, String> {
        Ok(self.take(name)?.iter().flat_map(|list| list.split(',')).map(str::to_owned).collect())
    }

    fn take_choice<T: Copy>(&mut self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, String> {
        let Some(value) = self.take(name)? else { return Ok(None) };
        let chosen = choices.iter().find(|(choice, _)| *choice == value).map(|(_, chosen)| Some(*chosen));
        let names: Vec<&str> = choices.iter().map(|(choice, _)| *choice).collect();
        chosen.ok_or_else(|| format!("{name} must be one of {}", names.join(", ")))
    }

    fn hosts(&mut self) -> Result<Vec<Host>, String> {
        let (names, addresses, ports) = (self.take_list("host")?, self.take_list("hostaddr")?, self.take_list("port")?);
        let count = names.len().max(addresses.len()).max(1);
        if [&names, &addresses].iter().any(|list| !list.is_empty() && list.len() != count)
            || ports.len() > 1 && ports.len() != count
        {
            return Err("host, hostaddr and port list different numbers of servers".into());
        }
        let host = |index: usize| {
            let [name, address, port] = [names.get(index), addresses.get(index), ports.get(index).or(ports.first())]
                .map(|value| value.filter(|value| !value.is_empty()));
            let port =
                port.map_or(Ok(DEFAULT_PORT), |port| port.parse()).map_err(|_| "a port is not a valid number")?;
            let name = name.or(address).ok_or("it names no host")?.clone();
            let address = address.map(|address| address.parse()).transpose();
            Ok(Host { name, address: address.map_err(|_| "hostaddr is not an IP address")?, port })
        };
        (0..count).map(host).collect()
    }

    fn tls(&mut self) -> Result<TlsOptions, String> {
        let modes = [
            ("disable", SslMode::Disable),
            ("allow", SslMode::Allow),
            ("prefer", SslMode::Prefer),
            ("require", SslMode::VerifyFull),
            ("verify-ca", SslMode::VerifyCa),
            ("verify-full", SslMode::VerifyFull),
        ];
        let (mode, root) = (self.take_choice("sslmode", &modes)?, self.take("sslrootcert")?);
        let (mode, root_file) = match (mode, root.as_deref()) {
            (None | Some(SslMode::VerifyFull), Some("system")) => (Some(SslMode::VerifyFull), None),
            (_, Some("system")) => return Err("sslrootcert=system needs sslmode=verify-full".into()),
            // Without a root file the public CAs are trusted. Anyone can get a certificate from those, so check the host name too.
            (Some(SslMode::VerifyCa), None) => (Some(SslMode::VerifyFull), None),
            (mode, file) => (mode, file.map(PathBuf::from)),
        };
        let identity = match (self.take("sslcert")?, self.take("sslkey")?) {
            (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
            (None, None) => None,
            _ => return Err("sslcert and sslkey must be given together".into()),
        };
        Ok(TlsOptions { mode, root_file, identity })
    }

    fn target(&mut self) -> Result<Target, String> {
        let targets = [
            ("any", Target::Any),
            ("read-write", Target::ReadWrite),
            ("read-only", Target::ReadOnly),
            ("primary", Target::Primary),
            ("standby", Target::Standby),
            ("prefer-standby", Target::PreferStandby),
        ];
        Ok(self.take_choice("target_session_attrs", &targets)?.unwrap_or(Target::Any))
    }

    fn into_driver_config(mut self) -> Result<Config, String> {
        for (name, values) in IMPLIED {
            self.take_choice(name, &values.iter().map(|value| (*value, ())).collect::<Vec<_>>())?;
        }
        let fallback = self.0.remove("fallback_application_name").unwrap_or_else(|| "keyval".into());
        self.0.entry("application_name".into()).or_insert(fallback);
        if let Some(count) = self.0.remove("keepalives_count") {
            self.0.insert("keepalives_retries".into(), count);
        }
        let encode =
            |bytes: &[u8]| percent_encoding::percent_encode(bytes, percent_encoding::NON_ALPHANUMERIC).collect();
        let query = self.0.iter().map(|(name, value)| [encode(name.as_bytes()), encode(value)]);
        let query: Vec<String> = query.map(|pair: [String; 2]| pair.join("=")).collect();
        format!("postgres://?{}", query.join("&")).parse().map_err(|error| describe(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> Options {
        parse(text, None).unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn hosts_and_the_recorded_place_follow_from_the_string() {
        for (text, hosts, place) in [
            ("postgres://u:p@db/app", "db:5432", "db/app"),
            ("postgresql://u@db:5433", "db:5433", "db:5433/u"),
            ("postgres://u@a:1,[::1],[::2]:3/app", "a:1 ::1:5432 ::2:3", "a:1/app"),
            ("postgres:///app?host=a,b&port=7", "a:7 b:7", "a:7/app"),
            ("postgres://db/app?port=7", "db:7", "db/app"),
            ("postgres://localhost/app?host=/run/pg", "/run/pg:5432", "localhost/app"),
            ("postgres://%2Frun%2Fpg/a%20b", "/run/pg:5432", "/run/pg/a b"),
            ("postgres://db/app?user=me@db&dbname=other", "db:5432", "db/other"),
            ("postgres:///app?hostaddr=127.0.0.1", "127.0.0.1:5432", "127.0.0.1/app"),
            ("host=db port = 7 dbname='a \\'b'", "db:7", "db:7/a 'b"),
        ] {
            let options = options(text);
            let found: Vec<String> = options.hosts.iter().map(|host| format!("{}:{}", host.name, host.port)).collect();
            assert_eq!((&*found.join(" "), &*options.place), (hosts, place), "{text}");
        }
    }

    #[test]
    fn a_password_is_taken_literally() {
        for password in ["a/b", "a?b=c", "sslmode=verify-full", "a:b&c"] {
            let options = options(&format!("postgres://u:{password}@db/app"));
            assert_eq!(options.driver.get_password(), Some(password.as_bytes()));
        }
        let password = |text| parse(text, Some("default".into())).unwrap().driver.get_password().unwrap().to_vec();
        assert_eq!(password("postgres://u:%FF%40@db"), b"\xff@");
        assert_eq!(password("postgres://u@db"), b"default");
    }

    #[test]
    fn other_parameters_reach_the_driver() {
        let driver =
            options("postgres://db?options=-c%20search_path%3Dkv&keepalives_count=4&gssencmode=disable").driver;
        assert_eq!((driver.get_options(), driver.get_keepalives_retries()), (Some("-c search_path=kv"), Some(4)));
        assert_eq!(driver.get_application_name(), Some("keyval"));
        assert_eq!(options("postgres://db?application_name=mine").driver.get_application_name(), Some("mine"));
    }

    #[test]
    fn a_bad_string_is_refused_without_quoting_the_password() {
        for (text, reason) in [
            ("mysql://u:secret@db?a=b", "expected a URL"),
            ("password='secret", "expected a URL"),
            ("postgres://u:secret@/app", "names no host"),
            ("postgres://u:secret/app", "not a valid number"),
            ("postgres://u:secret@[::1/app", "IPv6"),
            ("postgres://u:secret@a,b?port=1,2,3", "different numbers"),
            ("postgres://u:secret@db?sslmode=yes", "sslmode must be one of disable, allow"),
            ("postgres://u:secret@db?sslmode=prefer&sslrootcert=system", "needs sslmode=verify-full"),
            ("postgres://u:secret@db?sslcert=a", "together"),
            ("postgres://u:secret@db?gssencmode=require", "gssencmode must be"),
            ("postgres://u:secret@db?colour=blue", "unknown option `colour`"),
        ] {
            let error = parse(text, None).err().unwrap_or_else(|| panic!("{text} was accepted"));
            assert!(error.contains(reason) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
