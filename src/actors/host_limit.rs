//! Keeps an upgrade from 0.7.0 from evicting keys for the limit that a node derives from its host's memory.
//!
//! A node of that release had no such limit, and cannot tell the size of its data before it has loaded it. So in a mesh that
//! evicts, the node starts without the limit, and takes it once its data fits. A file keeps that state across restarts.

use std::fs;
use std::sync::Arc;

use keyval_dictionary::Dictionary;
use keyval_messages::ownership::Chain;
use keyval_settings::{Container, Settings};
use keyval_types::FeatureLevel;

use crate::actors::state::node::Node;

const FILE: &str = "unlimited";

/// The data must fit in this many checks in a row, a second apart, because its size is counted with a delay.
const MIN_FITTING_CALLS: usize = 3;

/// Takes the host's limit out of the settings, if it must wait.
pub fn postpone(settings: &mut Settings, dictionary: &Dictionary) {
    let is_derived = settings.derives_memory_limit_from_host();
    let evicts = dictionary.memory_rules().evicts(dictionary.config.eviction.unwrap_or(settings.memory.policy));
    let is_new = dictionary.feature_level() <= FeatureLevel::OLDEST_LIVE || settings.node.data_dir.join(FILE).exists();
    if is_derived && evicts && is_new && dictionary.config.max_memory.is_none() {
        tracing::warn!(
            "this node has no memory limit until the mesh is upgraded and its data fits its host; or set memory.max"
        );
        *settings = settings.in_container(None);
    }
}

/// Decides when a node whose limit was postponed takes it, and keeps the file up to date.
#[derive(Debug, Default)]
pub struct Postponement {
    /// For how many calls in a row the data has fitted.
    fitting_calls: usize,
}

impl Postponement {
    /// Whether the node may derive its limits from this host now.
    pub fn has_ended(&mut self, node: &Node, host: &Container) -> bool {
        if node.settings.container_share().is_some() {
            return true;
        }
        let limit = node.settings.in_container(Some(host.clone())).memory.max as u64;
        let is_settled = node.published().is_some_and(|published| has_its_data(node, &published.dictionary));
        let fits = is_settled && node.sum(|stats| &stats.held) <= limit;
        self.fitting_calls = if fits { self.fitting_calls + 1 } else { 0 };
        let has_ended = self.fitting_calls >= MIN_FITTING_CALLS;
        let path = node.settings.node.data_dir.join(FILE);
        // A failure is repaired by the next call, or delays the limit after the next start.
        let _ = if has_ended { fs::remove_file(path) } else { fs::File::create_new(path).map(drop) };
        has_ended
    }
}

/// Whether the upgrade is over, and no range waits for this node. Later copies are only made where they fit.
fn has_its_data(node: &Node, dictionary: &Dictionary) -> bool {
    let factor = usize::from(dictionary.settings.factor).min(dictionary.drones().count());
    let is_whole = |chain: &Arc<Chain>| {
        let current = chain.serving().filter(|it| it.node != node.me.id || it.incarnation == node.me.incarnation);
        current.count() >= factor.max(chain.holders.len())
    };
    dictionary.feature_level() > FeatureLevel::OLDEST_LIVE && dictionary.chains.iter().all(is_whole)
}
