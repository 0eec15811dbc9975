//! Parses and formats each type of setting. Files, environment variables and flags share this syntax.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyval_dictionary::spread::Spread;
use keyval_messages::ownership::{GiveUp, OnTotalLoss, ReplicationMode, Role};
use keyval_types::{CompressionMode, Eviction, time_text};

use super::{
    ArchiveMode, Discovery, LogFormat, OnTerm, Ordering, ProtectedMode, ReportScope, Secret, TlsMode, WebhookFormat,
    WorkerThreshold, units,
};

/// The default port for addresses in `mesh.join`.
const PEER_PORT: u16 = 16234;

/// A setting's value that can be parsed from text and formatted as text.
pub(super) trait Text: Sized {
    /// Parses a value. The error describes what was expected.
    fn read(text: &str) -> Result<Self, String>;

    /// Like [`Self::read`], for a value that takes its missing parts from the setting's default.
    fn read_with_default(text: &str, _default: &Self) -> Result<Self, String> {
        Self::read(text)
    }

    /// Formats the value so that [`Self::read`] returns it unchanged.
    fn show(&self) -> String;
}

/// Removes what environment files leave around a value: white space, a carriage return, quotes.
pub(super) fn clean(text: &str) -> &str {
    let text = text.trim();
    ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote)).unwrap_or(text).trim()
}

/// Whether a text is this name, ignoring case and taking `_` for `-`.
pub(super) fn is_same_name(text: &str, name: &str) -> bool {
    clean(text).replace('_', "-").eq_ignore_ascii_case(name)
}

/// Replaces a leading `~` or `$HOME` with the home directory.
pub(super) fn expand_home(text: &str) -> Result<PathBuf, String> {
    let (first, rest) = text.split_once('/').unwrap_or((text, ""));
    match first {
        "~" | "$HOME" | "${HOME}" => {
            let home = std::env::home_dir().ok_or("the home directory is unknown; write the full path")?;
            Ok(home.join(rest.trim_start_matches('/')))
        }
        _ if first.starts_with(['~', '$']) => Err(format!("{first} is not expanded; write the full path")),
        _ => Ok(text.into()),
    }
}

/// A number of bytes.
#[derive(Clone, Copy)]
pub(super) struct Bytes(usize);

/// A fraction from 0 to 1, in parts per million.
#[derive(Clone, Copy)]
pub(super) struct Fraction(u32);

impl Text for String {
    fn read(text: &str) -> Result<Self, String> {
        Ok(clean(text).to_owned())
    }

    fn show(&self) -> String {
        self.clone()
    }
}

impl Text for Secret {
    fn read(text: &str) -> Result<Self, String> {
        Ok(Self(text.to_owned()))
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}

impl Text for PathBuf {
    fn read(text: &str) -> Result<Self, String> {
        // Version 0.1.0 took the text literally, so a node's data may be in a directory named `~`.
        if Path::new(text).is_dir() {
            return Ok(text.into());
        }
        if clean(text).is_empty() { Err("expected a path".into()) } else { expand_home(clean(text)) }
    }

    fn show(&self) -> String {
        self.display().to_string()
    }
}

/// A path, or an empty text for none.
impl Text for Option<PathBuf> {
    fn read(text: &str) -> Result<Self, String> {
        if clean(text).is_empty() { Ok(None) } else { expand_home(clean(text)).map(Some) }
    }

    fn show(&self) -> String {
        self.as_ref().map(Text::show).unwrap_or_default()
    }
}

impl Text for bool {
    fn read(text: &str) -> Result<Self, String> {
        match clean(text).to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Ok(true),
            "false" | "no" | "off" | "0" => Ok(false),
            _ => Err("expected true or false".into()),
        }
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

macro_rules! whole_numbers {
    ($($kind:ty),*) => {$(
        impl Text for $kind {
            fn read(text: &str) -> Result<Self, String> {
                let digits: String = clean(text).chars().filter(|letter| *letter != '_').collect();
                digits.parse().map_err(|_| format!("expected an integer from 0 to {}", <$kind>::MAX))
            }

            fn show(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

whole_numbers!(u8, u16, u32, usize);

/// A number, or `auto` for none.
impl Text for Option<usize> {
    fn read(text: &str) -> Result<Self, String> {
        if is_same_name(text, "auto") {
            return Ok(None);
        }
        usize::read(text).map(Some).map_err(|_| "expected an integer or \"auto\"".into())
    }

    fn show(&self) -> String {
        self.map_or_else(|| "auto".into(), |number| number.to_string())
    }
}

impl Text for Duration {
    fn read(text: &str) -> Result<Self, String> {
        units::parse_duration(clean(text))
    }

    fn show(&self) -> String {
        time_text::format_duration(*self)
    }
}

/// A duration, or `never` for none.
impl Text for Option<Duration> {
    fn read(text: &str) -> Result<Self, String> {
        if is_same_name(text, "never") {
            return Ok(None);
        }
        Duration::read(text).map(Some).map_err(|error| format!("{error}, or \"never\""))
    }

    fn show(&self) -> String {
        self.map_or_else(|| "never".into(), |span| span.show())
    }
}

/// A duration, or none for zero and for `never`.
pub(super) struct TimeLimit(Option<Duration>);

impl Text for TimeLimit {
    fn read(text: &str) -> Result<Self, String> {
        if clean(text) == "0" {
            return Ok(Self(None));
        }
        Ok(Self(Option::<Duration>::read(text)?.filter(|limit| !limit.is_zero())))
    }

    fn show(&self) -> String {
        self.0.unwrap_or_default().show()
    }
}

impl From<Option<Duration>> for TimeLimit {
    fn from(limit: Option<Duration>) -> Self {
        Self(limit)
    }
}

impl From<TimeLimit> for Option<Duration> {
    fn from(limit: TimeLimit) -> Self {
        limit.0
    }
}

impl Text for GiveUp {
    fn read(text: &str) -> Result<Self, String> {
        if is_same_name(text, "auto") {
            return Ok(Self::ByCopies);
        }
        let span = Option::<Duration>::read(text).map_err(|error| format!("{error}, or \"auto\""))?;
        Ok(span.map_or(Self::Never, Self::After))
    }

    fn show(&self) -> String {
        match self {
            Self::ByCopies => "auto".into(),
            Self::Never => "never".into(),
            Self::After(span) => span.show(),
        }
    }
}

macro_rules! words {
    ($kind:ty: $($word:literal => $value:path),*) => {
        impl Text for $kind {
            fn read(text: &str) -> Result<Self, String> {
                match text {
                    $(text if is_same_name(text, $word) => Ok($value),)*
                    _ => Err(format!("expected one of {}", [$($word),*].join(", "))),
                }
            }

            fn show(&self) -> String {
                match self {
                    $($value => $word.into(),)*
                }
            }
        }
    };
}

words!(Role: "drone" => Self::Drone, "witness" => Self::Witness);
words!(OnTerm: "restart" => Self::Restart, "leave" => Self::Leave);
words!(ReplicationMode: "value" => Self::Value, "command" => Self::Command);
words!(OnTotalLoss: "recover" => Self::Recover, "wait" => Self::Wait);
words!(ArchiveMode: "off" => Self::Off, "behind" => Self::Behind, "through" => Self::Through);
words!(Discovery: "auto" => Self::Auto, "all" => Self::All, "off" => Self::Off);
words!(TlsMode: "required" => Self::Required, "optional" => Self::Optional);
words!(WebhookFormat: "keyval" => Self::Keyval, "slack" => Self::Slack, "alertmanager" => Self::Alertmanager);
words!(ReportScope: "mesh" => Self::Mesh, "node" => Self::Node);
words!(Spread: "always" => Self::Always, "never" => Self::Never, "auto" => Self::Auto);
words!(Ordering: "causal" => Self::Causal, "strict" => Self::Strict, "slot" => Self::Slot);
words!(LogFormat: "text" => Self::Text, "plain" => Self::Plain, "json" => Self::Json);

/// Also a switch, because YAML turns an unquoted `off` into `false`. On is the default mode.
impl Text for CompressionMode {
    fn read(text: &str) -> Result<Self, String> {
        match bool::read(text) {
            Ok(true) => Ok(Self::Auto),
            Ok(false) => Ok(Self::Off),
            Err(_) if is_same_name(text, "never") => Ok(Self::Off),
            Err(_) => {
                let found = Self::ALL.into_iter().find(|mode| is_same_name(text, mode.name()));
                found.ok_or_else(|| "expected one of auto, always, off".into())
            }
        }
    }

    fn show(&self) -> String {
        self.name().into()
    }
}

impl Text for ProtectedMode {
    fn read(text: &str) -> Result<Self, String> {
        match bool::read(text) {
            Ok(true) => Ok(Self::Loopback),
            Ok(false) => Ok(Self::Off),
            Err(_) if is_same_name(text, "private") => Ok(Self::Private),
            Err(_) => Err("expected true, false or \"private\"".into()),
        }
    }

    fn show(&self) -> String {
        match self {
            Self::Loopback => "true".into(),
            Self::Private => "private".into(),
            Self::Off => "false".into(),
        }
    }
}

impl Text for Eviction {
    fn read(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|(name, _)| is_same_name(text, name));
        let names = || Self::ALL.map(|(name, _)| name).join(", ");
        found.map(|(_, policy)| policy).ok_or_else(|| format!("expected one of {}", names()))
    }

    fn show(&self) -> String {
        self.name().into()
    }
}

/// Where to listen: `ip:port`, `ip` for the default port, or `:port` for all addresses of the host.
impl Text for SocketAddr {
    fn read(text: &str) -> Result<Self, String> {
        let text = clean(text).trim_start_matches('*');
        if let Ok(port) = text.strip_prefix(':').unwrap_or(text).parse::<u16>() {
            return Ok((Ipv4Addr::UNSPECIFIED, port).into());
        }
        let address = text.to_ascii_lowercase().replace("localhost:", "127.0.0.1:").parse();
        address.map_err(|_| {
            "expected an address, as in \"0.0.0.0:6234\", \"127.0.0.1\", \"[::1]:6234\" or \":6234\"".into()
        })
    }

    fn read_with_default(text: &str, default: &Self) -> Result<Self, String> {
        if let Ok(port) = clean(text).strip_prefix(':').unwrap_or(clean(text)).parse::<u16>() {
            return Ok((default.ip(), port).into());
        }
        let ip: Option<IpAddr> = match clean(text) {
            "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
            host if is_same_name(host, "localhost") => Some(Ipv4Addr::LOCALHOST.into()),
            host => host.trim_matches(['[', ']']).parse().ok(),
        };
        ip.map_or_else(|| Self::read(text), |ip| Ok((ip, default.port()).into()))
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

/// Addresses, each `host:port`, `host` or `[ipv6]:port`, separated by commas.
impl Text for Vec<String> {
    fn read(text: &str) -> Result<Self, String> {
        clean(text).split(',').map(str::trim).filter(|part| !part.is_empty()).map(read_address).collect()
    }

    fn show(&self) -> String {
        self.join(",")
    }
}

fn read_address(text: &str) -> Result<String, String> {
    keyval_client::with_default_port(text, PEER_PORT).ok_or_else(|| {
        format!("{text:?} is not an address: expected host or host:port, or a comma-separated list of them")
    })
}

const UNITS: &[(&str, usize)] = &[("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

impl Text for Bytes {
    fn read(text: &str) -> Result<Self, String> {
        units::parse_size(clean(text)).map(Self)
    }

    fn show(&self) -> String {
        let (name, unit) =
            UNITS.iter().find(|(_, unit)| self.0.is_multiple_of(*unit) && self.0 >= *unit).unwrap_or(&("B", 1));
        format!("{}{name}", self.0 / unit)
    }
}

/// A size in the largest unit that divides it.
pub fn show_size(bytes: usize) -> String {
    Bytes(bytes).show()
}

impl From<usize> for Bytes {
    fn from(bytes: usize) -> Self {
        Self(bytes)
    }
}

impl From<Bytes> for usize {
    fn from(bytes: Bytes) -> Self {
        bytes.0
    }
}

impl Text for Fraction {
    fn read(text: &str) -> Result<Self, String> {
        let text = clean(text);
        let (number, scale) = match text.strip_suffix('%') {
            Some(number) => (number.trim_end(), 1e4),
            None => (text, 1e6),
        };
        match number.parse::<f64>() {
            Ok(number) if (0.0..=1e6).contains(&(number * scale)) => Ok(Self((number * scale).round() as u32)),
            _ => Err("expected a percentage or fraction, as in \"5%\" or 0.05".into()),
        }
    }

    fn show(&self) -> String {
        format!("{}%", f64::from(self.0) / 1e4)
    }
}

impl From<u32> for Fraction {
    fn from(ppm: u32) -> Self {
        Self(ppm)
    }
}

impl From<WorkerThreshold> for Fraction {
    fn from(threshold: WorkerThreshold) -> Self {
        Self(threshold.ppm)
    }
}

impl From<Fraction> for WorkerThreshold {
    fn from(fraction: Fraction) -> Self {
        Self { ppm: fraction.0 }
    }
}

impl From<Fraction> for u32 {
    fn from(fraction: Fraction) -> Self {
        fraction.0
    }
}
