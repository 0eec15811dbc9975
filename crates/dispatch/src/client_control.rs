//! The `CLIENT` subcommands that control connections: `KILL`, `PAUSE`, `UNBLOCK`, `REPLY` and the switches. A handler sees
//! the clients of one node. For `KILL` and `UNBLOCK`, the session adds those of the others.

use std::time::Duration;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::node::clients::ControlClients;
use keyval_resp as resp;

pub use super::action::Action;
use super::action::{CommandOutcome, Interruption, ServerAction, ran};
use super::client_filter::ClientFilter;
use super::errors;
use super::spec::{DEFAULTS, Flags, Spec, Work};
pub use super::state::{PauseMode, ReplyMode};
use super::view::{ConnectionState, View};

impl PauseMode {
    /// Whether a command is held. `writes` says whether it may change a key.
    pub fn holds(self, spec: &Spec, writes: bool) -> bool {
        let is_exempt = matches!(spec.work, Work::Mesh) || matches!(spec.name, "client|unpause" | "auth" | "hello");
        writes || self == Self::All && !is_exempt
    }
}

const FLAGS: Flags = Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE);
const CLIENT: Spec = Spec { arity: 3, group: "connection", categories: &["connection"], ..DEFAULTS };
const ADMIN: Spec = Spec { flags: FLAGS.and(Flags::ADMIN), ..CLIENT };

pub(super) const KILL: Spec = Spec {
    name: "client|kill",
    arity: -3,
    since: "2.4.0",
    summary: "Closes client connections.",
    complexity: "O(N) in the number of connections",
    work: Work::Connection(|state, view, args| kill(state, view, &args[2..]).unwrap_or_else(CommandOutcome::from)),
    ..ADMIN
};

pub(super) const PAUSE: Spec = Spec {
    name: "client|pause",
    arity: -3,
    since: "3.0.0",
    summary: "Holds the commands, or only the writes, of all clients for some milliseconds.",
    work: Work::Connection(|_, view, args| pause(view, &args[2..]).map_or_else(CommandOutcome::from, acknowledge)),
    ..ADMIN
};

pub(super) const UNPAUSE: Spec = Spec {
    name: "client|unpause",
    arity: 2,
    since: "6.2.0",
    summary: "Ends a CLIENT PAUSE.",
    work: Work::Connection(|_, _, _| ServerAction::Pause(ControlClients::Unpause).then(Reply::ok())),
    ..ADMIN
};

pub(super) const UNBLOCK: Spec = Spec {
    name: "client|unblock",
    arity: -3,
    since: "5.0.0",
    summary: "Ends the blocking command of a client.",
    complexity: "O(N) in the number of connections",
    work: Work::Connection(|_, view, args| unblock(view, &args[2..]).unwrap_or_else(CommandOutcome::from)),
    ..ADMIN
};

pub(super) const REPLY: Spec = Spec {
    name: "client|reply",
    flags: FLAGS.and(Flags::NO_MULTI).and(Flags::ALLOW_BUSY),
    since: "3.2.0",
    summary: "Turns replies on or off, or skips the next one.",
    work: Work::Connection(|state, _, args| ran(set_reply_mode(state, &args[2]))),
    ..CLIENT
};

pub(super) const NO_EVICT: Spec = Spec {
    name: "client|no-evict",
    flags: ADMIN.flags.and(Flags::ALLOW_BUSY),
    since: "7.0.0",
    summary: "Exempts the connection from client.memory_limit.",
    work: Work::Connection(|state, _, args| ran(switch(&mut state.no_evict, &args[2]))),
    ..CLIENT
};

pub(super) const NO_TOUCH: Spec = Spec {
    name: "client|no-touch",
    flags: FLAGS.and(Flags::ALLOW_BUSY),
    since: "7.2.0",
    summary: "Keeps the connection's reads from counting as accesses for eviction.",
    work: Work::Connection(|state, _, args| ran(switch(&mut state.no_touch, &args[2]))),
    ..CLIENT
};

pub(super) const IMPORT_SOURCE: Spec = Spec {
    name: "client|import-source",
    flags: FLAGS,
    since: "8.1.0",
    summary: "Accepts only OFF, because there is no import mode.",
    work: Work::Connection(|_, _, args| match args[2].eq_ignore_ascii_case(b"OFF") {
        true => Reply::ok().into(),
        false => Reply::error("ERR Server is not in import mode").into(),
    }),
    ..CLIENT
};

pub(super) const CAPA: Spec = Spec {
    name: "client|capa",
    arity: -3,
    flags: FLAGS.and(Flags::ALLOW_BUSY),
    since: "8.0.0",
    summary: "Announces capabilities of the client. The client port never redirects.",
    work: Work::Connection(|state, _, args| {
        state.accepts_redirects |= args[2..].iter().any(|name| name.eq_ignore_ascii_case(b"redirect"));
        Reply::ok().into()
    }),
    ..CLIENT
};

fn acknowledge(action: Action) -> CommandOutcome {
    CommandOutcome { action: Some(action), ..Reply::ok().into() }
}

/// CLIENT KILL address | filter...
fn kill(state: &ConnectionState, view: &View, options: &[Bytes]) -> Result<CommandOutcome, Reply> {
    let (mut ids, reply): (Vec<u64>, _) = if let [address] = options {
        let client = view.clients.iter().find(|client| client.address == *address);
        (vec![client.ok_or_else(|| Reply::error("ERR No such client"))?.state.id], Reply::ok())
    } else {
        let ids: Vec<u64> = ClientFilter::parse(options, true)?
            .check_users(view)?
            .select(view, state.id)
            .map(|it| it.state.id)
            .collect();
        let count = Reply::Integer(ids.len() as i64);
        (ids, count)
    };
    let close = ids.contains(&state.id);
    ids.retain(|id| *id != state.id);
    Ok(CommandOutcome { reply, close, action: Some(Action::Kill(ids)) })
}

/// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`
fn unblock(view: &View, options: &[Bytes]) -> Result<CommandOutcome, Reply> {
    let interruption = match &options[1..] {
        [] => Interruption::Timeout,
        [reason] if reason.eq_ignore_ascii_case(b"TIMEOUT") => Interruption::Timeout,
        [reason] if reason.eq_ignore_ascii_case(b"ERROR") => Interruption::Error,
        [_] => return Err(Reply::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        // Valkey ignores the options if there are several.
        _ => Interruption::Timeout,
    };
    let id = u64::try_from(resp::integer(&options[0]).ok_or_else(errors::not_an_integer)?).ok();
    let id = id.filter(|id| view.clients.iter().any(|client| client.state.id == *id && client.state.is_blocked));
    Ok(CommandOutcome {
        action: id.map(|id| Action::Unblock(id, interruption)),
        ..Reply::Integer(id.is_some().into()).into()
    })
}

/// `CLIENT PAUSE milliseconds [WRITE | ALL]`
fn pause(view: &View, options: &[Bytes]) -> Result<Action, Reply> {
    let mode = match &options[1..] {
        [] => PauseMode::All,
        [mode] if mode.eq_ignore_ascii_case(b"ALL") => PauseMode::All,
        [mode] if mode.eq_ignore_ascii_case(b"WRITE") => PauseMode::Write,
        [_] => return Err(Reply::error("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => return Err(errors::syntax()),
    };
    match resp::integer(&options[0]) {
        None => Err(Reply::error("ERR timeout is not an integer or out of range")),
        Some(..0) => Err(Reply::error("ERR timeout is negative")),
        Some(ms) if ms.checked_add_unsigned(view.now.wall_ms).is_none() => {
            Err(Reply::error("ERR timeout is out of range"))
        }
        Some(ms) => {
            let length = Duration::from_millis(ms.unsigned_abs());
            let pause = ControlClients::Pause { length, holds_reads: mode == PauseMode::All };
            Ok(Action::Server(ServerAction::Pause(pause)))
        }
    }
}

fn set_reply_mode(state: &mut ConnectionState, mode: &[u8]) -> Result<Reply, Reply> {
    state.reply_mode = match &mode.to_ascii_uppercase()[..] {
        b"ON" => ReplyMode::On,
        b"SKIP" if state.reply_mode != ReplyMode::Off => ReplyMode::SkipNext,
        b"OFF" | b"SKIP" => ReplyMode::Off,
        _ => return Err(errors::syntax()),
    };
    Ok(Reply::ok())
}

fn switch(flag: &mut bool, value: &[u8]) -> Result<Reply, Reply> {
    *flag = match &value.to_ascii_uppercase()[..] {
        b"ON" => true,
        b"OFF" => false,
        _ => return Err(errors::syntax()),
    };
    Ok(Reply::ok())
}
