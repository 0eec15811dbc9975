//! The lines of `CLIENT LIST` and `CLIENT INFO`.

use bytes::Bytes;
use keyval_messages::client::Reply;

use super::client_filter::{ClientFilter, flags};
use super::pubsub::tracking;
use super::view::{ClientInfo, ConnectionState, View};

/// A client's traffic, and the buffers that [`ClientInfo`] does not report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientUsage {
    /// Bytes of the commands that have started.
    pub bytes_in: u64,
    /// Bytes written to the client.
    pub bytes_out: u64,
    /// Commands that have started.
    pub commands: u64,
    /// Bytes of the commands that are being parsed or have no reply yet.
    pub argument_bytes: usize,
    /// Bytes of queued commands and watched keys.
    pub transaction_bytes: usize,
    /// The part of [`ClientInfo::output_bytes`] that is encoded and waits for the socket.
    pub encoded_bytes: usize,
}

/// Runs `CLIENT INFO`.
pub fn info(state: &ConnectionState, view: &View, usage: ClientUsage) -> Reply {
    let known = view.clients.iter().find(|client| client.state.id == state.id).cloned().unwrap_or_default();
    Reply::Verbatim(describe(&ClientInfo { state: state.clone(), ..known }, usage, view.now.wall_ms))
}

/// Runs `CLIENT LIST` on the clients of the view. `usage` takes a client id.
pub fn list(caller: u64, view: &View, arguments: &[Bytes], usage: impl Fn(u64) -> ClientUsage) -> Reply {
    let filter = match ClientFilter::parse(&arguments[2..], false).and_then(|filter| filter.check_users(view)) {
        Ok(filter) => filter,
        Err(refusal) => return refusal,
    };
    let line = |client: &ClientInfo| describe(client, usage(client.state.id), view.now.wall_ms);
    let text: String = filter.select(view, caller).map(line).collect();
    Reply::Verbatim(text)
}

/// One line, with Valkey's fields in Valkey's order. A connection owns no spare buffer space, so the fields for that are zero.
pub fn describe(client: &ClientInfo, usage: ClientUsage, wall_ms: u64) -> String {
    let state = &client.state;
    let seconds = |since: u64| wall_ms.saturating_sub(since) / 1000;
    format!(
        "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} capa={} db={} sub={} psub={} ssub={} multi={} watch={} \
         qbuf={} qbuf-free=0 argv-mem={} multi-mem={} rbs=0 rbp=0 obl={} oll=0 omem={} tot-mem={} events={} cmd={} user={} \
         redir={} resp={} lib-name={} lib-ver={} tot-net-in={} tot-net-out={} tot-cmds={}\n",
        state.id,
        client.address,
        client.door_address,
        state.name,
        seconds(client.since_ms),
        seconds(client.active_ms),
        flags(client),
        if state.accepts_redirects { "r" } else { "" },
        state.database,
        state.subscriptions.channels,
        state.subscriptions.patterns,
        state.subscriptions.shard_channels,
        state.queued_commands.map_or(-1, |count| count as i64),
        state.watched_keys,
        client.input_bytes,
        usage.argument_bytes,
        usage.transaction_bytes,
        usage.encoded_bytes,
        client.output_bytes,
        client.input_bytes + usage.argument_bytes + usage.transaction_bytes + client.output_bytes,
        if usage.encoded_bytes > 0 { "rw" } else { "r" },
        if client.command.is_empty() { "NULL" } else { &client.command },
        String::from_utf8_lossy(state.user_name()),
        tracking::redirection(state),
        state.protocol.number(),
        state.library,
        state.library_version,
        usage.bytes_in,
        usage.bytes_out,
        usage.commands,
    )
}
