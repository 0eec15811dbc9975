//! Drives the learner of key groups (`keyval_control::groups`), and answers operators' questions about groups and memory rules.
//!
//! Its tasks run on the main thread, so that neither heartbeats nor clients wait for them. Any of their messages may be lost.

mod commander;
mod copies;
mod destination;
mod exchange;
mod following;
mod learning;
mod memory;
mod reporting;
mod size;

use std::sync::Arc;
use std::time::Duration;

use keyval_dictionary::groups::{GroupsReport, Policy};
use keyval_messages::node::load::GetGroupsReport;

use crate::actors::runtime::sync::lock;
use crate::actors::state::node::Node;
pub use copies::{check_packed_fit, check_plain_fit, check_room};
pub use destination::prepare_destination;
pub use memory::{memory_report, own_memory_report};
pub use size::check_fit;

/// How often a node reports, and the commander looks for new groups.
const INTERVAL: Duration = Duration::from_secs(1);

const _: () = assert!(keyval_settings::GroupSettings::MAX_LEARNED == keyval_dictionary::groups::MAX_LEARNED);

/// Starts the tasks on the current thread, once the node belongs to a mesh.
pub fn start(node: &Arc<Node>) {
    actix_rt::spawn(reporting::run(node.clone()));
    actix_rt::spawn(commander::watch(node.clone()));
    actix_rt::spawn(learning::learn(node.clone()));
    actix_rt::spawn(learning::review(node.clone()));
}

/// The groups in this node's dictionary, with the commander's figures if it answers.
pub async fn report(node: &Node) -> Result<GroupsReport, String> {
    let published = node.adopted().ok_or("this node belongs to no mesh yet")?;
    let json = match published.commander {
        Some(commander) => exchange::call(node, commander, GetGroupsReport).await.flatten(),
        None => None,
    };
    let figures: Option<GroupsReport> = json.and_then(|json| serde_json::from_str(&json).ok());
    let published = node.published().unwrap_or(published);
    let report = GroupsReport::of_table(&published.dictionary, node.settings.groups.auto);
    Ok(match figures {
        Some(figures) => report.with_figures_of(&figures),
        None => report,
    })
}

/// The commander's latest report, which is about a second old at most. None on other nodes.
pub fn last_report(node: &Node) -> Option<Arc<GroupsReport>> {
    lock(&node.groups.report).clone().filter(|_| node.is_commander())
}

fn policy(node: &Node) -> Policy {
    let settings = node.settings.groups;
    Policy { auto: settings.auto, max_learned: settings.max_learned, max_bytes: settings.max_bytes as u64 }
}
