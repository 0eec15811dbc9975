//! Refuses a restore whose keys cannot fit the mesh, even if they compress well and spread evenly.

use std::io::{self, Write};

use flate2::Compression;
use flate2::write::DeflateEncoder;
use indicatif::HumanBytes;
use keyval_messages::status::Nodes;
use keyval_types::RangeId;

use crate::backup::connection::Connection;
use crate::backup::state::MeshState;
use crate::backup::value::Key;
use crate::backup::{Failure, json};

/// How much of each range is compressed, to estimate how far the nodes can compress it.
const SAMPLE_BYTES: usize = 16 << 10;

/// A lower bound of the memory that one replica of some keys takes.
#[derive(Default)]
pub struct Footprint {
    bytes: u64,
    range: Option<RangeId>,
    /// The bytes of the current range's values, and the first of them.
    value_bytes: u64,
    sample: Vec<u8>,
}

impl Footprint {
    /// The keys of a range must follow each other.
    pub fn add(&mut self, range: RangeId, key: &Key) {
        if self.range.replace(range) != Some(range) {
            self.end_range();
        }
        self.bytes += key.name.len() as u64;
        for blob in key.value.blobs() {
            self.value_bytes += blob.len() as u64;
            self.sample.extend_from_slice(&blob[..blob.len().min(SAMPLE_BYTES - self.sample.len())]);
        }
    }

    fn end_range(&mut self) {
        let sample = std::mem::take(&mut self.sample);
        let value_bytes = std::mem::take(&mut self.value_bytes);
        if sample.is_empty() {
            return;
        }
        let mut encoder = DeflateEncoder::new(io::sink(), Compression::fast());
        encoder.write_all(&sample).and_then(|()| encoder.try_finish()).expect("a sink takes everything");
        let ratio = (encoder.total_out() as f64 / sample.len() as f64).min(1.0);
        // A node learns from more than this sample, and so may do better with values that compress at all.
        self.bytes += (value_bytes as f64 * ratio * ratio) as u64;
    }

    /// `settings` is the state of the source, if its settings are restored before the keys.
    pub fn check(&mut self, settings: Option<&MeshState>, connection: &mut Connection) -> Result<(), Failure> {
        self.end_range();
        match capacity(settings, connection)? {
            Some(room) if self.bytes > room => Err(Failure::Input(format!(
                "the keys need at least {}, but the mesh has room for {}. Nothing was restored. Add nodes or raise \
                 maxmemory, or pass --cache if it is a cache",
                HumanBytes(self.bytes),
                HumanBytes(room)
            ))),
            _ => Ok(()),
        }
    }
}

/// The most that the mesh can hold. None if a drone has no limit, or does not tell it.
fn capacity(settings: Option<&MeshState>, connection: &mut Connection) -> Result<Option<u64>, Failure> {
    let present = MeshState::fetch(connection)?;
    let Some(report) = &present.settings else { return Ok(None) };
    let restored_limit = settings.and_then(|state| state.settings.as_ref()?.parameters.get("maxmemory"));
    // The nodes' own limits will apply again, and they do not tell those.
    if settings.is_some() && restored_limit.is_none() && report.parameters.contains_key("maxmemory") {
        return Ok(None);
    }
    let roster: Nodes = json(connection, "NODES")?;
    let limit_of = |address: &str| -> Option<u64> {
        let info = connection.connect_options().connect(address).ok()?.text(&["INFO", "memory", "node"]).ok()?;
        info.lines().find_map(|line| line.strip_prefix("maxmemory:")?.parse().ok())
    };
    let mut limits = Vec::new();
    for node in roster.nodes.iter().filter(|node| node.role == "drone") {
        let address = if node.me { connection.address() } else { &node.client };
        let limit = restored_limit.map_or_else(|| limit_of(address), |limit| limit.parse().ok());
        let Some(limit) = limit.filter(|limit| *limit > 0) else { return Ok(None) };
        limits.push(limit);
    }
    if settings.and_then(|state| state.spread.as_ref()).or(present.spread.as_ref()).is_some_and(|it| it == "never") {
        return Ok(limits.into_iter().max());
    }
    let factor: usize = report.sizing.get("replication.factor").and_then(|factor| factor.parse().ok()).unwrap_or(1);
    Ok(limits.iter().sum::<u64>().checked_div(factor.min(limits.len()) as u64))
}
