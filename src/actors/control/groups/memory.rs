//! Reports the memory rules, with what each database and key group takes.

use futures_util::future::join_all;
use keyval_dictionary::memory_rules::MemoryReport;
use keyval_messages::node::load::GetLoad;

use super::exchange;
use crate::actors::runtime::sync::lock;
use crate::actors::state::node::Node;

/// The rules in this node's dictionary, with the figures of every drone that answers.
pub async fn memory_report(node: &Node) -> Result<MemoryReport, String> {
    let published = node.published().ok_or("this node belongs to no mesh yet")?;
    let dictionary = &*published.dictionary;
    let asked = dictionary.drones().map(|it| exchange::call(node, it.node.id, GetLoad));
    let loads = join_all(asked).await;
    let names = dictionary.drones().map(|drone| drone.node.name.as_str());
    let usage = loads.iter().map(|load| load.as_ref().map(|load| &load.scopes[..]));
    Ok(MemoryReport::new(dictionary, node.effective_settings().memory.policy, names.zip(usage)))
}

/// The rules with this node's figures alone, which are about a second old at most. Groups have their public names.
pub fn own_memory_report(node: &Node) -> Option<MemoryReport> {
    let (published, usage) = (node.published()?, lock(&node.groups.scope_usage).clone());
    let own = [(node.me.name.as_str(), Some(&usage[..]))];
    Some(MemoryReport::new(&published.dictionary.with_public_names(), node.effective_settings().memory.policy, own))
}
