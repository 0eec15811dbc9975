//! The commands that concern only the connection: `HELLO`, `AUTH`, `PING`, `RESET`, `CLIENT` and the like.

use bytes::Bytes;
use keyval_acl::DEFAULT_USER;

pub use super::action::CommandOutcome;
use super::action::ran;
use super::client_control;
use super::client_list::{self, ClientUsage};
use super::cluster::roles::{self, Roles};
use super::errors;
use super::help::help;
use super::permissions::log_in;
use super::pubsub::tracking;
use super::spec::{DEFAULTS, Flags, Spec, Work};
use super::state::ReplyMode;
use super::view::{ClientInfo, ConnectionState, PortKind, View};
use keyval_messages::client::Reply;
use keyval_messages::ownership::Role;
use keyval_resp::{self as resp, Protocol};

const BEFORE_LOGIN: Flags =
    Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE).and(Flags::FAST).and(Flags::NO_AUTH).and(Flags::ALLOW_BUSY);
const ALWAYS_AVAILABLE: Flags = Flags::LOADING.and(Flags::STALE).and(Flags::FAST);
const CLIENT: Flags = Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE);
const CONNECTION: Spec = Spec { group: "connection", categories: &["connection"], ..DEFAULTS };

/// This family's part of the table.
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "hello",
        arity: -1,
        flags: BEFORE_LOGIN,
        since: "6.0.0",
        summary: "Selects the protocol, optionally authenticates, and returns details of this node and the commander.",
        work: Work::Connection(hello),
        ..CONNECTION
    },
    Spec {
        name: "auth",
        arity: -2,
        flags: BEFORE_LOGIN,
        summary: "Authenticates the connection.",
        work: Work::Connection(auth),
        ..CONNECTION
    },
    Spec {
        name: "ping",
        arity: -1,
        flags: Flags::FAST,
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        summary: "Checks that the node responds.",
        work: Work::Connection(ping),
        ..CONNECTION
    },
    Spec {
        name: "echo",
        arity: 2,
        flags: ALWAYS_AVAILABLE,
        summary: "Returns the given string.",
        work: Work::Connection(|_, _, arguments| Reply::Bulk(arguments[1].clone()).into()),
        ..CONNECTION
    },
    Spec {
        name: "quit",
        arity: -1,
        flags: BEFORE_LOGIN,
        summary: "Closes the connection.",
        work: Work::Connection(|_, _, _| CommandOutcome { close: true, ..Reply::ok().into() }),
        ..CONNECTION
    },
    Spec {
        name: "reset",
        arity: 1,
        flags: BEFORE_LOGIN,
        since: "6.2.0",
        summary: "Resets the connection.",
        work: Work::Connection(reset),
        ..CONNECTION
    },
    Spec {
        name: "select",
        arity: 2,
        flags: ALWAYS_AVAILABLE.and(Flags::ALLOW_BUSY),
        summary: "Selects a database. Database 0 is sharded; 1 to 15 are pinned, so any keys work together.",
        work: Work::Connection(super::database::select),
        ..CONNECTION
    },
    Spec {
        name: "client",
        arity: -2,
        categories: &[],
        since: "2.4.0",
        summary: "A container for client connection commands.",
        complexity: "See the subcommands",
        subcommands: SUBCOMMANDS,
        ..CONNECTION
    },
    Spec {
        name: "readonly",
        arity: 1,
        flags: ALWAYS_AVAILABLE,
        group: "cluster",
        since: "3.0.0",
        summary: "Allows reads from any replica (replication.read_any). Reads stay linearizable.",
        work: Work::Connection(|state, _, _| set_readonly(state, true)),
        ..CONNECTION
    },
    Spec {
        name: "readwrite",
        arity: 1,
        flags: ALWAYS_AVAILABLE,
        group: "cluster",
        since: "3.0.0",
        summary: "Reverts READONLY.",
        work: Work::Connection(|state, _, _| set_readonly(state, false)),
        ..CONNECTION
    },
    Spec {
        name: "role",
        flags: CLIENT.and(Flags::FAST),
        group: "server",
        categories: &["admin", "dangerous"],
        since: "2.8.12",
        summary: "Reports the node as a primary, or as a replica if Sentinel or cluster clients are given it as one.",
        work: Work::Connection(|_, view, _| roles::role(view).into()),
        ..CONNECTION
    },
    Spec {
        name: "asking",
        arity: 1,
        flags: Flags::FAST,
        group: "cluster",
        since: "3.0.0",
        summary: "Has no effect: clients never see a slot migration.",
        work: Work::Connection(|_, _, _| Reply::ok().into()),
        ..CONNECTION
    },
];

const SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "client|id",
        arity: 2,
        flags: CLIENT.and(Flags::ALLOW_BUSY),
        since: "5.0.0",
        summary: "Returns the ID of the connection.",
        work: Work::Connection(|state, _, _| Reply::Integer(state.id as i64).into()),
        ..CONNECTION
    },
    Spec {
        name: "client|setname",
        arity: 3,
        flags: CLIENT.and(Flags::ALLOW_BUSY),
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        since: "2.6.9",
        summary: "Sets the connection name.",
        work: Work::Connection(|state, _, arguments| ran(set_name(state, &arguments[2]))),
        ..CONNECTION
    },
    Spec {
        name: "client|getname",
        arity: 2,
        flags: CLIENT.and(Flags::ALLOW_BUSY),
        since: "2.6.9",
        summary: "Returns the connection name.",
        work: Work::Connection(get_name),
        ..CONNECTION
    },
    Spec {
        name: "client|setinfo",
        arity: 4,
        flags: CLIENT.and(Flags::ALLOW_BUSY),
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        since: "7.2.0",
        summary: "Sets the client's library name (LIB-NAME) or version (LIB-VER).",
        work: Work::Connection(|state, _, arguments| ran(set_info(state, arguments))),
        ..CONNECTION
    },
    Spec {
        name: "client|info",
        arity: 2,
        flags: CLIENT,
        tips: &["nondeterministic_output"],
        since: "6.2.0",
        summary: "Returns information about the connection.",
        work: Work::Connection(|state, view, _| client_list::info(state, view, ClientUsage::default()).into()),
        ..CONNECTION
    },
    Spec {
        name: "client|list",
        arity: -2,
        flags: CLIENT.and(Flags::ADMIN),
        tips: &["nondeterministic_output"],
        since: "2.4.0",
        summary: "Lists the client connections.",
        complexity: "O(N) in the number of connections",
        work: Work::Connection(|state, view, arguments| {
            client_list::list(state.id, view, arguments, |_| ClientUsage::default()).into()
        }),
        ..CONNECTION
    },
    client_control::KILL,
    client_control::PAUSE,
    client_control::UNPAUSE,
    client_control::UNBLOCK,
    client_control::REPLY,
    client_control::NO_EVICT,
    client_control::NO_TOUCH,
    client_control::CAPA,
    tracking::TRACKING,
    tracking::CACHING,
    tracking::GET_REDIRECTION,
    tracking::INFO,
    client_control::IMPORT_SOURCE,
    super::topology::MAINT_NOTIFICATIONS,
    Spec {
        name: "client|help",
        arity: 2,
        flags: Flags::LOADING.and(Flags::STALE),
        since: "5.0.0",
        summary: "Lists the subcommands.",
        work: Work::Connection(|_, _, _| help(SUBCOMMANDS)),
        ..CONNECTION
    },
];

/// An optional part of the [`View`] that a command reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// `View::clients`.
    Clients,
    /// `View::clients`, with only the calling client.
    Client,
    /// `View::facts`.
    Facts,
    /// `Identity::settings`, with the values that are in effect now, and `View::facts`.
    Settings,
    /// `View::facts`, with the statistics of each command and the size of each database.
    Statistics,
    /// `View::facts`, with the command logs and the latency spikes.
    Logs,
}

/// The optional part of the view that the caller must fill in for this command. Most commands need none.
pub fn need(spec: &Spec) -> Option<Need> {
    match spec.name {
        "client|list" | "client|kill" | "client|unblock" => Some(Need::Clients),
        "client|info" => Some(Need::Client),
        "info" | "latency|histogram" => Some(Need::Statistics),
        name if ["slowlog|", "commandlog|", "latency|"].iter().any(|parent| name.starts_with(parent)) => {
            Some(Need::Logs)
        }
        "memory|stats" | "memory|doctor" | "cluster|info" => Some(Need::Facts),
        "lastsave" | "bgsave" | "bgrewriteaof" | "shutdown" => Some(Need::Facts),
        "config|get" | "config|set" | "waitaof" => Some(Need::Settings),
        _ => None,
    }
}

/// Whether the command reports on the connection's earlier commands, so that it must not run before they are answered.
pub fn awaits_earlier_commands(spec: &Spec) -> bool {
    matches!(spec.name, "wait" | "waitaof")
}

/// Runs a command that the session answers by itself.
pub fn run(state: &mut ConnectionState, view: &View, spec: &Spec, arguments: &[Bytes]) -> CommandOutcome {
    match spec.work {
        Work::Connection(run) => run(state, view, arguments),
        _ => errors::wrong_number(spec.name).into(),
    }
}

fn ping(state: &mut ConnectionState, _: &View, arguments: &[Bytes]) -> CommandOutcome {
    match &arguments[1..] {
        [] | [_] if state.only_listens() => {
            Reply::Array(vec![Reply::text("pong"), Reply::Bulk(arguments.get(1).cloned().unwrap_or_default())]).into()
        }
        [] => Reply::Simple("PONG".into()).into(),
        [text] => Reply::Bulk(text.clone()).into(),
        _ => errors::wrong_number("ping").into(),
    }
}

fn reset(state: &mut ConnectionState, view: &View, _: &[Bytes]) -> CommandOutcome {
    let library = (std::mem::take(&mut state.library), std::mem::take(&mut state.library_version));
    let is_skipped = state.reply_mode == ReplyMode::Skipping;
    *state = ConnectionState::new(state.id, view.users().require_login(view.me.password.as_deref()));
    if is_skipped {
        state.reply_mode = ReplyMode::Skipping;
    }
    (state.library, state.library_version) = library;
    Reply::Simple("RESET".into()).into()
}

fn set_readonly(state: &mut ConnectionState, readonly: bool) -> CommandOutcome {
    state.readonly = readonly;
    Reply::ok().into()
}

fn auth(state: &mut ConnectionState, view: &View, arguments: &[Bytes]) -> CommandOutcome {
    ran(match &arguments[1..] {
        [password] if view.user(DEFAULT_USER).is_some_and(|user| !user.is_nopass()) => {
            log_in(state, view, DEFAULT_USER, password)
        }
        [_] => Err(Reply::error(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
             configuration is correct?",
        )),
        [user, password] => log_in(state, view, user, password),
        _ => Err(errors::syntax()),
    }
    .map(|()| Reply::ok()))
}

fn hello(state: &mut ConnectionState, view: &View, arguments: &[Bytes]) -> CommandOutcome {
    // All or nothing: a HELLO that is refused changes nothing.
    let mut next = state.clone();
    ran(read_hello(&mut next, view, &arguments[1..]).map(|()| {
        *state = next;
        hello_reply(state, view)
    }))
}

fn read_hello(state: &mut ConnectionState, view: &View, arguments: &[Bytes]) -> Result<(), Reply> {
    let [version, options @ ..] = arguments else { return check_hello_login(state, view) };
    let version =
        resp::integer(version).ok_or_else(|| Reply::error("ERR Protocol version is not an integer or out of range"))?;
    state.protocol = match version {
        2 => Protocol::Resp2,
        3 => Protocol::Resp3,
        _ => return Err(Reply::error("NOPROTO unsupported protocol version")),
    };
    let mut options = options;
    while let [name, rest @ ..] = options {
        options = match (&name.to_ascii_uppercase()[..], rest) {
            (b"AUTH", [user, password, rest @ ..]) => {
                log_in(state, view, user, password)?;
                rest
            }
            (b"SETNAME", [name, rest @ ..]) => {
                set_name(state, name)?;
                rest
            }
            _ => {
                let name = String::from_utf8_lossy(name);
                return Err(Reply::error(format!("ERR Syntax error in HELLO option '{name}'")));
            }
        };
    }
    check_hello_login(state, view)
}

/// Sentinel clients choose their protocol before they ask for a primary, so open discovery includes `HELLO`.
fn check_hello_login(state: &ConnectionState, view: &View) -> Result<(), Reply> {
    if state.authenticated || super::discovery::is_open(view) { Ok(()) } else { Err(hello_needs_auth()) }
}

fn hello_needs_auth() -> Reply {
    Reply::error(
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> \
         option can be used to authenticate the client and select the RESP protocol version at the same time",
    )
}

/// The fields that Redis clients expect, and after a login keyval's own. A value that the node does not know yet is null or zero.
fn hello_reply(state: &ConnectionState, view: &View) -> Reply {
    let published = view.published.as_deref();
    let text = |text: &str| Reply::text(text);
    let count = |number: u64| Reply::Integer(number as i64);
    let drones = published.map_or(0, |published| {
        published.dictionary.roster.values().filter(|member| member.node.role == Role::Drone).count()
    });
    let is_replica = Roles::of_port(view).is_some_and(|roles| roles.own_primary().is_some());
    let standard = [
        ("server", text(if view.calls_itself_redis() { "redis" } else { "keyval" })),
        ("version", Reply::text(view.redis_version().to_string())),
        ("proto", Reply::Integer(state.protocol.number())),
        ("id", count(state.id)),
        ("mode", text(if view.door == PortKind::Plain { "standalone" } else { "cluster" })),
        ("role", text(if is_replica { "replica" } else { "master" })),
        ("modules", Reply::Array(Vec::new())),
    ];
    let own = [
        ("mesh", view.mesh().map_or(Reply::Null, |mesh| Reply::text(mesh.to_string()))),
        ("term", count(published.map_or(0, |published| published.term.0))),
        ("commander", view.commander().map_or(Reply::Null, Reply::text)),
        ("dictionary", count(published.map_or(0, |published| published.dictionary.version.0))),
        ("drones", count(drones as u64)),
        ("state", text(view.state())),
    ];
    let fields = standard.into_iter().chain(own.into_iter().filter(|_| state.authenticated));
    Reply::Map(fields.map(|(name, value)| (Reply::text(name), value)).collect())
}

fn set_name(state: &mut ConnectionState, name: &Bytes) -> Result<Reply, Reply> {
    state.name = printable(name, "Client names")?;
    Ok(Reply::ok())
}

fn get_name(state: &mut ConnectionState, _: &View, _: &[Bytes]) -> CommandOutcome {
    if state.name.is_empty() { Reply::Null.into() } else { Reply::text(state.name.as_str()).into() }
}

fn set_info(state: &mut ConnectionState, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (place, name) = match &arguments[2].to_ascii_uppercase()[..] {
        b"LIB-NAME" => (&mut state.library, "lib-name"),
        b"LIB-VER" => (&mut state.library_version, "lib-ver"),
        _ => {
            let name = String::from_utf8_lossy(&arguments[2]);
            return Err(Reply::error(format!("ERR Unrecognized option '{name}'")));
        }
    };
    *place = printable(&arguments[3], name)?;
    Ok(Reply::ok())
}

/// Validates a client-supplied name: it must fit in a field of `CLIENT LIST`, and is bounded because the connection keeps it.
/// `what` names it in the error.
fn printable(bytes: &[u8], what: &str) -> Result<String, Reply> {
    const MAX_NAME_BYTES: usize = 1_024;
    if bytes.len() > MAX_NAME_BYTES {
        return Err(Reply::error(format!("ERR {what} cannot be longer than {MAX_NAME_BYTES} bytes.")));
    }
    if !bytes.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        return Err(Reply::error(format!("ERR {what} cannot contain spaces, newlines or special characters.")));
    }
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

/// A line of `CLIENT LIST`, for a client whose traffic is not known.
pub fn describe(client: &ClientInfo, wall_ms: u64) -> String {
    client_list::describe(client, ClientUsage::default(), wall_ms)
}
