//! The tables of what compression saves and costs.

use super::cross_range::{ABSENT, cpu, cpu_ratio};
use super::format::{plain, short, table};
use super::{newest, newest_with};
use crate::compression::{PART, PLAIN};
use crate::results::{CacheMisses, Case, CompressedMemory, Results};

/// Empty if none of `runs` has this part.
pub(super) fn section(runs: &[Results]) -> String {
    let mut text = String::new();
    if let Some(run) = newest(runs, |run| !run.compressed.is_empty()) {
        let head =
            ["Resident when idle", "Both copies, MB", "Third node, MB", "One Valkey, MB", "Both copies / Valkey"];
        text += &table(&head, run.compressed.iter().map(memory_row));
    }
    if let Some(run) = newest_with(runs, PART) {
        let head = ["CPU of three nodes, 1 kB values", "Clients", "On, µs", "Off, µs", "On / off"];
        text += &table(&head, run.cases_of(PART).map(cpu_row));
    }
    if let Some(CacheMisses { keyval, valkey }) = runs.iter().rev().find_map(|run| run.cache_misses) {
        let relative = valkey.map(|valkey| format!(", {} times as many as Valkey", short(keyval / valkey)));
        let percent = short(keyval * 100.0);
        text +=
            &format!("A full cache of records misses {percent} % of skewed reads{}.\n\n", relative.unwrap_or_default());
    }
    if text.is_empty() { text } else { format!("## Compression\n\n{text}") }
}

fn memory_row(memory: &CompressedMemory) -> Vec<String> {
    let megabytes = |bytes: u64| short(bytes as f64 / 1e6);
    vec![
        format!("{} {}", memory.count, plain(&memory.what)),
        megabytes(memory.copies_bytes),
        megabytes(memory.spare_bytes),
        memory.valkey_bytes.map_or(ABSENT.into(), megabytes),
        memory.valkey_bytes.map_or(ABSENT.into(), |valkey| short(memory.copies_bytes as f64 / valkey as f64)),
    ]
}

fn cpu_row(case: &Case) -> Vec<String> {
    vec![plain(&case.what), case.connections.to_string(), cpu(case, "keyval"), cpu(case, PLAIN), cpu_ratio(case, PLAIN)]
}
