//! Sums up the workers' counters of compression, for the reports to operators and to the commander.

use keyval_control::data_size::DataSize;
use keyval_dictionary::groups::CompressionLoad;
use keyval_dictionary::spread::spreads_when_full;
use keyval_messages::status::Problem;
use keyval_types::CompressionMode;

use crate::actors::state::node::Node;

pub fn compression(node: &Node) -> CompressionLoad {
    let plain = node.sum(|stats| &stats.compressed_plain_bytes);
    CompressionLoad {
        is_on: node.settings.compression() != CompressionMode::Off,
        saved_bytes: plain.saturating_sub(node.sum(|stats| &stats.compressed_stored_bytes)),
        compressible_bytes: node.sum(|stats| &stats.compressible_bytes),
    }
}

pub fn of(node: &Node) -> DataSize {
    let compression = compression(node);
    let stored_bytes = node.sum(|stats| &stats.dataset);
    DataSize {
        compress: node.settings.compression().name().into(),
        plain_bytes: stored_bytes.saturating_add(compression.saved_bytes),
        stored_bytes,
        compressible_bytes: compression.compressible_bytes,
    }
}

/// The notices of `MESH STATUS` about this node's memory and disk.
pub fn notices(node: &Node, size: &DataSize) -> Vec<Problem> {
    let mut notices = Vec::new();
    // The workers sample only from half of a limit on, so there is no advice while memory is ample.
    if compression(node).is_worth_turning_on(size.stored_bytes) {
        notices.push(size.compression_notice(&node.me.name, consequence_of_limit(node)));
    }
    let disk = node.timeseries.disk.get();
    if node.archive().is_some() && !node.settings.archive.is_shared() && disk.total_bytes > 0 {
        let free_bytes = disk.total_bytes.saturating_sub(disk.used_bytes);
        notices.extend(size.disk_notice(&node.me.name, disk.archive_bytes, free_bytes));
    }
    notices
}

fn consequence_of_limit(node: &Node) -> &'static str {
    match node.observed() {
        Some(known) if spreads_when_full(&known.dictionary) => "a spread",
        _ if node.evicts() => "evictions",
        _ => "the refusal of writes",
    }
}
