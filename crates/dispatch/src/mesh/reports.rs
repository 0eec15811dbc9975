//! `MESH TOP`, `MESH SLOWLOG` and `MESH HOTKEYS`: their arguments, and the reply that joins the reports of all nodes.

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::{Answer, json_reply, stalls, text};
use keyval_messages::activity::{Activity, KeyReport, NodeReport, Reports};
use keyval_messages::client::Reply;
use keyval_messages::monitoring::ReportRequest;
use keyval_messages::node::traces::TracedCommand;
use keyval_messages::status::NodeName;

/// A larger count is lowered to this.
pub const MAX_REPORT_ENTRIES: u16 = 128;

const DEFAULT_ENTRIES: u16 = 10;

/// `MESH SLOWLOG [count]`
pub(super) fn slow_commands(arguments: &[Bytes]) -> Answer {
    report_count(arguments).map_or_else(Answer::Reply, |count| Answer::Collect(ReportRequest::SlowCommands { count }))
}

/// `MESH HOTKEYS [count] [RESCAN]`
pub(super) fn keys(arguments: &[Bytes]) -> Answer {
    let collect = |(count, rescan)| Answer::Collect(ReportRequest::Keys { count, rescan });
    count_and_rescan(arguments).map_or_else(Answer::Reply, collect)
}

/// Parses `[count] [RESCAN]`.
pub fn count_and_rescan(arguments: &[Bytes]) -> Result<(u16, bool), Reply> {
    let rescan = arguments.last().is_some_and(|last| last.eq_ignore_ascii_case(b"rescan"));
    Ok((report_count(&arguments[..arguments.len() - usize::from(rescan)])?, rescan))
}

/// Parses `[count]`.
pub fn report_count(arguments: &[Bytes]) -> Result<u16, Reply> {
    match arguments {
        [] => Ok(DEFAULT_ENTRIES),
        [count] => match text(count).ok().and_then(|count| count.parse::<u64>().ok()) {
            Some(count) => Ok(count.min(MAX_REPORT_ENTRIES.into()) as u16),
            None => Err(Reply::error("ERR value is not an integer or out of range")),
        },
        _ => Err(Reply::error("ERR syntax error")),
    }
}

/// The reply to a request, from each node's report in JSON or the reason why there is none.
pub fn reports_reply(request: ReportRequest, results: Vec<(NodeName, Result<String, String>)>) -> Reply {
    match request {
        ReportRequest::Activity => json_reply(&join::<Activity>(results)),
        ReportRequest::SlowCommands { count } => {
            let mut logs = join::<Vec<TracedCommand>>(results);
            stalls::fold(&mut logs);
            logs.nodes.iter_mut().flat_map(|node| &mut node.report).for_each(|log| log.truncate(count.into()));
            json_reply(&logs)
        }
        ReportRequest::Keys { .. } => json_reply(&join::<KeyReport>(results)),
    }
}

fn join<T: DeserializeOwned>(results: Vec<(NodeName, Result<String, String>)>) -> Reports<T> {
    let parse = |json: String| serde_json::from_str::<T>(&json).map_err(|error| format!("unreadable report: {error}"));
    let node_report = |(NodeName { id, name }, result): (NodeName, Result<String, String>)| match result.and_then(parse)
    {
        Ok(report) => NodeReport { name, id, report: Some(report), error: None },
        Err(why) => NodeReport { name, id, report: None, error: Some(why) },
    };
    let mut nodes: Vec<_> = results.into_iter().map(node_report).collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Reports { nodes }
}
