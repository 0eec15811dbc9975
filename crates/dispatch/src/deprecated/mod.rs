//! Items and former names that releases exported. keyval itself uses none of them.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

pub mod requests;

use bytes::Bytes;
use keyval_engine::commands::{self, Executed, Txn};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_types::Now;

use super::spec::{Work, keys};
use super::table::resolve;

/// What a data command reads and writes through.
#[deprecated(note = "renamed to `keyval_engine::commands::Txn`")]
pub type Scope<'a> = Txn<'a>;

/// Executes a data command without changing the keyspace. Returns its reply, and its changes for the caller to apply.
///
/// The command runs on a copy: of its keys, or of the whole keyspace if it has no keys or inspects their usage.
#[deprecated(note = "use `keyval_engine::commands::execute`, which copies nothing")]
pub fn execute(keyspace: &Keyspace, now: Now, arguments: &[Bytes]) -> Executed {
    let refused = |reply| Executed { reply, changes: Vec::new() };
    let spec = match resolve(arguments) {
        Ok(spec) if matches!(spec.work, Work::Data(..)) => spec,
        Ok(spec) => return refused(Reply::error(format!("ERR '{}' is not a data command", spec.name))),
        Err(reply) => return refused(reply),
    };
    let mut copy = if spec.keys.first == 1 { Keyspace::new() } else { keyspace.clone() };
    if copy.is_empty() {
        let entries = keys(spec, arguments).filter_map(|key| keyspace.peek(key));
        entries.for_each(|entry| copy.apply(&Change::Put(entry.to_key(), entry.to_value())));
    }
    commands::execute(&mut copy, now, arguments)
}

pub mod connection {
    use crate::connection::CommandOutcome;

    #[deprecated(note = "use `CommandOutcome`")]
    pub type Ran = CommandOutcome;
}

pub mod mesh {
    use std::time::Duration;

    use keyval_messages::client::Reply;
    use keyval_messages::monitoring::ReportRequest;
    use keyval_messages::status::{ArchiveCheck, NodeName, Verification};

    use crate::mesh::deprecated::{View, has_new_events, watch_reply};
    use crate::mesh::{WATCH_TIMEOUT, check_reply, order_reply, reports_reply, verify_reply};

    #[deprecated(note = "use `WATCH_TIMEOUT`")]
    pub const WATCH_PATIENCE: Duration = WATCH_TIMEOUT;

    #[deprecated(note = "use `order_reply`")]
    pub fn ordered(result: Result<Vec<String>, String>) -> Reply {
        order_reply(result)
    }

    #[deprecated(note = "use `verify_reply`")]
    pub fn verified(result: Result<Verification, String>) -> Reply {
        verify_reply(result)
    }

    #[deprecated(note = "use `check_reply`")]
    pub fn checked(result: Result<ArchiveCheck, String>) -> Reply {
        check_reply(result)
    }

    #[deprecated(note = "use `has_new_events`")]
    pub fn has_news(view: &View<'_>, cursor: u64) -> bool {
        has_new_events(view, cursor)
    }

    #[deprecated(note = "use `watch_reply`")]
    pub fn watched(view: &View<'_>, after: u64) -> Reply {
        watch_reply(view, after)
    }

    #[deprecated(note = "use `reports_reply`")]
    pub fn reported(request: ReportRequest, results: Vec<(NodeName, Result<String, String>)>) -> Reply {
        reports_reply(request, results)
    }
}

pub mod view {
    use keyval_control::election::Published;
    use keyval_types::{NodeId, RangeId};

    use crate::view::{NodeStats, headed_ranges};

    #[deprecated(note = "use `PortKind`")]
    pub use crate::view::PortKind as Door;

    #[deprecated(note = "use `NodeStats`")]
    pub type Facts = NodeStats;

    #[deprecated(note = "use `headed_ranges`")]
    pub fn headed(published: &Published, node: NodeId) -> Vec<RangeId> {
        headed_ranges(published, node)
    }
}
