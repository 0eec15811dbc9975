//! Refuses a start with `memory.compress = off` if the node's data fits its limit only compressed.
//!
//! Such a node would evict its keys, on every replica, as soon as it had loaded or copied them. It
//! cannot tell their size before that. So a node whose plain data exceeds its limit keeps that size in
//! a file. The file is not synced: a planned restart does not lose it.

use std::fs;
use std::path::{Path, PathBuf};

use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::show_bytes;
use keyval_settings::Settings;
use keyval_types::CompressionMode;

use crate::actors::state::data_size;
use crate::actors::state::node::Node;

const FILE: &str = "plain-size";

/// The file is written again when the size has changed by one part in this many.
const PRECISION_DIVISOR: u64 = 32;

/// Keeps the file up to date.
#[derive(Debug)]
pub struct Recorder {
    path: PathBuf,
    recorded: Option<u64>,
}

impl Recorder {
    pub fn new(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        Self { recorded: read(&path), path }
    }

    pub fn update(&mut self, node: &Node) {
        let Some(published) = node.published() else { return };
        let held_bytes = node.sum(|stats| &stats.held);
        let saved_bytes = data_size::compression(node).saved_bytes;
        let plain_bytes = held_bytes + saved_bytes;
        let limit = limit_of(&node.settings, &published.dictionary);
        if saved_bytes > 0 && plain_bytes > limit {
            let has_changed = |old: u64| old.abs_diff(plain_bytes) > old / PRECISION_DIVISOR;
            if self.recorded.is_none_or(has_changed) && fs::write(&self.path, plain_bytes.to_string()).is_ok() {
                self.recorded = Some(plain_bytes);
            }
            return;
        }
        // A node that has just started does not have its data yet.
        let mut replicas = published.dictionary.chains.iter().flat_map(|chain| chain.serving());
        if self.recorded.is_some() && replicas.any(|it| (it.node, it.incarnation) == (node.me.id, node.me.incarnation))
        {
            let _ = fs::remove_file(&self.path);
            self.recorded = None;
        }
    }
}

/// Returns why the node must not start with these settings, in the mesh that it knew last.
pub fn check(own: &Settings, dictionary: &Dictionary) -> Result<(), String> {
    let path = own.node.data_dir.join(FILE);
    let Some(plain_bytes) = read(&path) else { return Ok(()) };
    let is_overridden = dictionary.operations().overrides().contains_key(CompressionMode::KEY);
    let limit = limit_of(own, dictionary);
    if own.memory.compress != CompressionMode::Off || is_overridden || plain_bytes <= limit {
        return Ok(());
    }
    Err(format!(
        "with memory.compress off, this node's data needs about {}, and its memory.max is {}; leave compression on, or raise \
         that limit. To start anyway, and evict keys or refuse writes, delete {}",
        show_bytes(plain_bytes),
        show_bytes(limit),
        path.display()
    ))
}

fn limit_of(settings: &Settings, dictionary: &Dictionary) -> u64 {
    match dictionary.config.max_memory.unwrap_or(settings.memory.max as u64) {
        0 => settings.container_share().map_or(u64::MAX, |bytes| bytes as u64),
        bytes => bytes,
    }
}

fn read(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}
