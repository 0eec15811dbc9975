//! The metrics of the search indexes. Those of the `FT.*` commands are among all commands'.

use std::fmt;

use super::output::Output;
use crate::actors::runtime::sync::lock;
use crate::actors::state::node::Node;

pub fn encode(out: &mut Output<'_>, node: &Node) -> fmt::Result {
    let indexes = node.published().map_or(0, |published| published.dictionary.indexes().iter().count());
    out.gauge("search_indexes", "The search indexes of the mesh.", indexes as u64)?;
    out.gauge("search_index_bytes", "Their memory on this node.", node.sum(|stats| &stats.index_bytes))?;
    let queued = node.sum(|stats| &stats.index_queue);
    out.gauge("search_queued_keys", "Written keys that this node has yet to index.", queued)?;
    out.gauge("search_jobs", "Searches that this node's heads are running.", node.sum(|stats| &stats.search_jobs))?;
    let query_bytes = node.clients.buffers.budget.query_bytes() as u64;
    out.gauge("search_query_bytes", "What this node's queries and cursors hold.", query_bytes)?;
    out.gauge("search_cursor_bytes", "The rows of this node's open cursors.", lock(&node.cursors).memory() as u64)
}
