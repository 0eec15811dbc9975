//! `MESH TOP`, `MESH SLOWLOG` and `MESH HOTKEYS`: their arguments, and the reply that joins the reports of all nodes.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Answer, json_reply, refusal, text};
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
    with_count(arguments, |count| ReportRequest::SlowCommands { count })
}

/// `MESH HOTKEYS [count] [RESCAN]`
pub(super) fn keys(arguments: &[Bytes]) -> Answer {
    let rescan = arguments.last().is_some_and(|last| last.eq_ignore_ascii_case(b"rescan"));
    with_count(&arguments[..arguments.len() - usize::from(rescan)], |count| ReportRequest::Keys { count, rescan })
}

fn with_count(arguments: &[Bytes], request: impl FnOnce(u16) -> ReportRequest) -> Answer {
    match arguments {
        [] => Answer::Collect(request(DEFAULT_ENTRIES)),
        [count] => match text(count).ok().and_then(|count| count.parse::<u64>().ok()) {
            Some(count) => Answer::Collect(request(count.min(MAX_REPORT_ENTRIES.into()) as u16)),
            None => refusal("ERR value is not an integer or out of range"),
        },
        _ => refusal("ERR syntax error"),
    }
}

/// The reply to a request, from each node's report in JSON or the reason why there is none.
pub fn reports_reply(request: ReportRequest, results: Vec<(NodeName, Result<String, String>)>) -> Reply {
    match request {
        ReportRequest::Activity => join::<Activity>(results),
        ReportRequest::SlowCommands { .. } => join::<Vec<TracedCommand>>(results),
        ReportRequest::Keys { .. } => join::<KeyReport>(results),
    }
}

fn join<T: Serialize + DeserializeOwned>(results: Vec<(NodeName, Result<String, String>)>) -> Reply {
    let parse = |json: String| serde_json::from_str::<T>(&json).map_err(|error| format!("unreadable report: {error}"));
    let node_report = |(NodeName { id, name }, result): (NodeName, Result<String, String>)| match result.and_then(parse)
    {
        Ok(report) => NodeReport { name, id, report: Some(report), error: None },
        Err(why) => NodeReport { name, id, report: None, error: Some(why) },
    };
    let mut nodes: Vec<_> = results.into_iter().map(node_report).collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    json_reply(&Reports { nodes })
}
