//! The node's metrics in the Prometheus text format.
//!
//! The counters live with the workers that update them. A scrape reads them once, and encodes them. A scrape needs no login, so no label may
//! come from keys, clients or scripts.

mod backups;
mod commands;
mod groups;
mod incidents;
mod mesh;
mod output;
mod process;
mod scopes;
mod search;
mod transactions;

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, prometheus_text};
use prometheus_client::registry::Registry;

use self::output::Output;
use crate::actors::state::info::facts;
use crate::actors::state::node::Node;

pub fn render(node: &Arc<Node>) -> String {
    let mut registry = Registry::with_prefix("keyval");
    registry.register_collector(Box::new(NodeCollector(node.clone())));
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry).expect("writing to a string cannot fail");
    text
}

struct NodeCollector(Arc<Node>);

impl Collector for NodeCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (node, facts, out) = (&*self.0, facts(&self.0), &mut Output(encoder));
        process::encode(out, node, &facts)?;
        commands::encode(out, node, &facts)?;
        transactions::encode(out, node)?;
        groups::encode(out, node)?;
        scopes::encode(out, node)?;
        search::encode(out, node)?;
        backups::encode(out, node)?;
        incidents::encode(out, node)?;
        mesh::encode(out, node, &facts)
    }
}

impl fmt::Debug for NodeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NodeCollector").field(&self.0.me.name).finish()
    }
}
