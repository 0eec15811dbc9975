//! `SLOWLOG` and `COMMANDLOG`, which read the logs of slow commands, large requests and large replies.

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_resp as resp;

use crate::action::{CommandOutcome, ServerAction};
use crate::measurements::{LogEntry, LogKind};
use crate::view::View;

fn entries(view: &View, kind: LogKind) -> impl Iterator<Item = (u64, &LogEntry)> {
    view.facts.iter().flat_map(move |facts| facts.command_logs[kind as usize].entries())
}

/// `SLOWLOG GET [count]`
pub(super) fn get_slow(view: &View, arguments: &[Bytes]) -> Result<Reply, Reply> {
    match &arguments[2..] {
        [] => get(view, LogKind::Slow, b"10"),
        [count] => get(view, LogKind::Slow, count),
        _ => Err(Reply::error(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try SLOWLOG HELP.",
            String::from_utf8_lossy(&arguments[1])
        ))),
    }
}

/// COMMANDLOG GET count type
pub(super) fn get(view: &View, kind: LogKind, count: &[u8]) -> Result<Reply, Reply> {
    let count = resp::integer(count).filter(|count| *count >= -1);
    let count = count.ok_or_else(|| Reply::error("ERR count should be greater than or equal to -1"))?;
    Ok(Reply::Array(entries(view, kind).take(count.try_into().unwrap_or(usize::MAX)).map(describe).collect()))
}

fn describe((id, entry): (u64, &LogEntry)) -> Reply {
    let numbers = [id, entry.at_ms / 1000, entry.value].map(|number| Reply::Integer(number as i64));
    let arguments = Reply::Array(entry.arguments.iter().cloned().map(Reply::Bulk).collect());
    let client = [&entry.client, &entry.client_name].map(Reply::text);
    Reply::Array(numbers.into_iter().chain([arguments]).chain(client).collect())
}

/// COMMANDLOG LEN type
pub(super) fn len(view: &View, kind: LogKind) -> Reply {
    Reply::Integer(entries(view, kind).count() as i64)
}

/// COMMANDLOG RESET type
pub(super) fn reset(kind: LogKind) -> CommandOutcome {
    ServerAction::ResetCommandLog(kind).then(Reply::ok())
}
