//! `CLIENT TRACKING` and its companions: the options of a connection, and which of its commands' keys are tracked.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::config::RuntimeConfig;
use keyval_resp as resp;

use super::Command;
use crate::action::ran;
use crate::errors;
use crate::spec::{DEFAULTS, Flags, Spec, Work, keys};
pub use crate::state::{Mode, Tracking};
use crate::view::ConnectionState;

/// The `CONFIG` parameter that limits the keys which each node tracks, and its default.
pub(crate) const MAX_KEYS_PARAMETER: &str = "tracking-table-max-keys";
pub(crate) const DEFAULT_MAX_KEYS: &str = "1000000";

/// The limit on the number of keys that each node tracks, if there is one.
pub fn max_keys(config: &RuntimeConfig) -> Option<usize> {
    let text = config.remembered.get(MAX_KEYS_PARAMETER).map_or(DEFAULT_MAX_KEYS, String::as_str);
    text.parse::<usize>().ok().filter(|count| *count > 0)
}

impl Tracking {
    /// The keys to track for commands that run together. A script may read any key that it declares.
    pub fn keys_read<'a>(&self, commands: impl Iterator<Item = (&'a Spec, &'a [Bytes])>) -> Vec<&'a Bytes> {
        let (mut is_exception, mut read) = (self.is_exception, Vec::new());
        for (spec, arguments) in commands {
            is_exception |= spec.name == CACHING.name;
            let is_wanted = match self.mode {
                Mode::Reads => true,
                Mode::OptIn => is_exception,
                Mode::OptOut => !is_exception,
                Mode::Broadcast => false,
            };
            let is_script = matches!(spec.work, Work::Data(_, command) if command.work.is_compound);
            if is_wanted && (is_script || spec.flags.has(Flags::READONLY)) {
                read.extend(keys(spec, arguments));
            }
        }
        read
    }
}

/// The options of one `CLIENT TRACKING`.
#[derive(Default)]
struct Options {
    is_broadcast: bool,
    opts_in: bool,
    opts_out: bool,
    no_loop: bool,
    redirect: Option<u64>,
    prefixes: Vec<Bytes>,
}

/// The state after `CLIENT TRACKING ON|OFF [option ...]`. `exists` says whether a client id is in use.
///
/// # Errors
/// The error reply.
pub fn configure(
    current: Option<&Tracking>,
    arguments: &[Bytes],
    exists: impl Fn(u64) -> bool,
) -> Result<Option<Tracking>, Reply> {
    let options = Options::parse(&arguments[3..], exists)?;
    match &arguments[2].to_ascii_uppercase()[..] {
        b"ON" => options.apply_to(current).map(Some),
        b"OFF" => Ok(None),
        _ => Err(errors::syntax()),
    }
}

impl Options {
    fn parse(arguments: &[Bytes], exists: impl Fn(u64) -> bool) -> Result<Self, Reply> {
        let (mut options, mut arguments) = (Self::default(), arguments.iter());
        while let Some(name) = arguments.next() {
            match &name.to_ascii_uppercase()[..] {
                b"BCAST" => options.is_broadcast = true,
                b"OPTIN" => options.opts_in = true,
                b"OPTOUT" => options.opts_out = true,
                b"NOLOOP" => options.no_loop = true,
                b"PREFIX" => {
                    options.prefixes.push(Bytes::copy_from_slice(arguments.next().ok_or_else(errors::syntax)?))
                }
                b"REDIRECT" => {
                    let id = arguments.next().ok_or_else(errors::syntax)?;
                    if options.redirect.is_some() {
                        return Err(Reply::error("ERR A client can only redirect to a single other client"));
                    }
                    let id = u64::try_from(resp::integer(id).ok_or_else(errors::not_an_integer)?);
                    let missing = || Reply::error("ERR The client ID you want redirect to does not exist");
                    options.redirect = Some(id.ok().filter(|id| exists(*id)).ok_or_else(missing)?);
                }
                _ => return Err(errors::syntax()),
            }
        }
        Ok(options)
    }

    fn apply_to(self, current: Option<&Tracking>) -> Result<Tracking, Reply> {
        let mode = self.mode(current.map(|tracking| tracking.mode))?;
        let mut prefixes = current.map(|tracking| tracking.prefixes.clone()).unwrap_or_default();
        check_prefixes(&prefixes, &self.prefixes)?;
        prefixes.extend((self.is_broadcast && self.prefixes.is_empty()).then(Bytes::new));
        prefixes.extend(self.prefixes);
        Ok(Tracking { mode, prefixes, no_loop: self.no_loop, redirect: self.redirect, ..Tracking::default() })
    }

    fn mode(&self, current: Option<Mode>) -> Result<Mode, Reply> {
        let switch = |what| {
            format!(
                "You can't switch {what} before disabling tracking for this client, and then re-enabling it with a different mode."
            )
        };
        let problem = match (self.is_broadcast, self.opts_in, self.opts_out) {
            (false, ..) if !self.prefixes.is_empty() => "PREFIX option requires BCAST mode to be enabled".into(),
            (wanted, ..) if current.is_some_and(|it| (it == Mode::Broadcast) != wanted) => switch("BCAST mode on/off"),
            (true, false, false) => return Ok(Mode::Broadcast),
            (true, ..) => "OPTIN and OPTOUT are not compatible with BCAST".into(),
            (_, true, true) => "You can't specify both OPTIN mode and OPTOUT mode".into(),
            (_, true, _) if current != Some(Mode::OptOut) => return Ok(Mode::OptIn),
            (_, _, true) if current != Some(Mode::OptIn) => return Ok(Mode::OptOut),
            (_, false, false) => return Ok(Mode::Reads),
            _ => switch("OPTIN/OPTOUT mode"),
        };
        Err(Reply::error(format!("ERR {problem}")))
    }
}

fn check_prefixes(existing: &BTreeSet<Bytes>, new: &[Bytes]) -> Result<(), Reply> {
    let show = |prefix: &Bytes| String::from_utf8_lossy(&prefix[..prefix.len().min(128)]).into_owned();
    let mut earlier = BTreeSet::new();
    for prefix in new {
        let overlap = match overlapping(existing, prefix) {
            Some(other) => Some((prefix, "an existing", other)),
            None => overlapping(&earlier, prefix).map(|other| (other, "another provided", prefix)),
        };
        if let Some((first, kind, second)) = overlap {
            return Err(Reply::error(format!(
                "ERR Prefix '{}' overlaps with {kind} prefix '{}'. Prefixes for a single client must not overlap.",
                show(first),
                show(second)
            )));
        }
        earlier.insert(prefix.clone());
    }
    Ok(())
}

/// One of a client's prefixes that overlaps with `prefix`. Only the empty one can overlap with others among them, so that one and
/// the two neighbours of `prefix` are the only candidates.
fn overlapping<'a>(prefixes: &'a BTreeSet<Bytes>, prefix: &[u8]) -> Option<&'a Bytes> {
    let before = prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(prefix))).next_back();
    let after = prefixes.range::<[u8], _>((Bound::Excluded(prefix), Bound::Unbounded)).next();
    let mut candidates = [prefixes.first(), before, after].into_iter().flatten();
    candidates.find(|other| prefix.starts_with(other) || other.starts_with(prefix))
}

/// CLIENT CACHING YES|NO
fn caching(state: &mut ConnectionState, answer: &[u8]) -> Result<Reply, Reply> {
    let tracking = state.tracking.as_mut().ok_or(Reply::error(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
    ))?;
    let (answer, option) = match (&answer.to_ascii_uppercase()[..], tracking.mode) {
        (b"YES", Mode::OptIn) | (b"NO", Mode::OptOut) => {
            tracking.is_exception = true;
            return Ok(Reply::ok());
        }
        (b"YES", _) => ("YES", "OPTIN"),
        (b"NO", _) => ("NO", "OPTOUT"),
        _ => return Err(errors::syntax()),
    };
    Err(Reply::error(format!("ERR CLIENT CACHING {answer} is only valid when tracking is enabled in {option} mode.")))
}

/// The id that invalidations go to: 0 without redirection, and -1 without tracking.
pub(crate) fn redirection(state: &ConnectionState) -> i64 {
    state.tracking.as_ref().map_or(-1, |tracking| tracking.redirect.unwrap_or(0) as i64)
}

fn describe(state: &ConnectionState) -> Reply {
    let off = Tracking::default();
    let Tracking { mode, prefixes, no_loop, is_redirect_broken, is_exception, .. } =
        state.tracking.as_deref().unwrap_or(&off);
    let flags = [
        (true, if state.tracking.is_some() { "on" } else { "off" }),
        (*mode == Mode::Broadcast, "bcast"),
        (*mode == Mode::OptIn, "optin"),
        (*mode == Mode::OptOut, "optout"),
        (*is_exception, if *mode == Mode::OptIn { "caching-yes" } else { "caching-no" }),
        (*no_loop, "noloop"),
        (*is_redirect_broken, "broken_redirect"),
    ];
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| Reply::text(name));
    Reply::Map(vec![
        (Reply::text("flags"), Reply::Set(flags.collect())),
        (Reply::text("redirect"), Reply::Integer(redirection(state))),
        (Reply::text("prefixes"), Reply::Array(prefixes.iter().cloned().map(Reply::Bulk).collect())),
    ])
}

const FLAGS: Flags = Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE);
const CLIENT: Spec =
    Spec { arity: 2, flags: FLAGS, group: "connection", categories: &["connection"], since: "6.0.0", ..DEFAULTS };

pub(crate) const TRACKING: Spec = Spec {
    name: "client|tracking",
    arity: -3,
    summary: "Turns on or off the invalidation messages for a client-side cache.",
    work: Work::PubSub(Command::Tracking),
    ..CLIENT
};

pub(crate) const CACHING: Spec = Spec {
    name: "client|caching",
    arity: 3,
    flags: FLAGS.and(Flags::ALLOW_BUSY),
    summary: "Decides whether the keys of the next command are tracked.",
    work: Work::Connection(|state, _, arguments| ran(caching(state, &arguments[2]))),
    ..CLIENT
};

pub(crate) const GET_REDIRECTION: Spec = Spec {
    name: "client|getredir",
    flags: FLAGS.and(Flags::ALLOW_BUSY),
    summary: "Returns the ID of the client that receives this one's invalidations.",
    work: Work::Connection(|state, _, _| Reply::Integer(redirection(state)).into()),
    ..CLIENT
};

pub(crate) const INFO: Spec = Spec {
    name: "client|trackinginfo",
    since: "6.2.0",
    summary: "Returns the tracking options of the connection.",
    work: Work::Connection(|state, _, _| describe(state).into()),
    ..CLIENT
};
