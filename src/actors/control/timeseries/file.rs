//! The file that keeps the series across a stop of the whole mesh.
//!
//! It is a log of JSON lines, each with some points. Loading merges them all, so their order does not matter and a damaged line loses
//! only its own points. Appending does not sync, so that it does not delay the journal or the archive.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use keyval_types::MeshId;
use serde::{Deserialize, Serialize};

use crate::actors::runtime::sync::lock;
use crate::actors::state::timeseries::{BlockKey, PointBatch, Store};

const POINTS_PER_LINE: usize = 500;
const BLOCKS_PER_LINE: usize = 8;

/// The file is rewritten when it exceeds this multiple of the store's memory. A rewritten one takes less than twice the memory.
const MAX_GROWTH: u64 = 4;

#[derive(Serialize, Deserialize)]
struct Line {
    /// A data directory may be used for another mesh later.
    mesh: MeshId,
    batch: PointBatch,
}

pub struct SeriesFile {
    path: PathBuf,
    mesh: MeshId,
    /// Whether a failed write has lost points that the store counts as saved.
    is_incomplete: bool,
}

impl SeriesFile {
    /// Merges whatever can be read into the store.
    pub fn load(path: PathBuf, mesh: MeshId, store: &Mutex<Store>, now_ms: u64) -> Self {
        if let Ok(file) = File::open(&path) {
            let texts = BufReader::new(file).split(b'\n').map_while(Result::ok);
            let lines = texts.filter_map(|text| serde_json::from_slice::<Line>(&text).ok());
            lines.filter(|line| line.mesh == mesh).for_each(|line| lock(store).merge(now_ms, line.batch));
        }
        Self { path, mesh, is_incomplete: false }
    }

    /// Writes the points that have changed.
    pub fn save(&mut self, store: &Mutex<Store>) -> io::Result<()> {
        let limit = MAX_GROWTH * lock(store).bytes() as u64;
        let is_too_long = fs::metadata(&self.path).is_ok_and(|file| file.len() > limit);
        let saved = if self.is_incomplete || is_too_long { self.rewrite(store) } else { self.append(store) };
        self.is_incomplete = saved.is_err();
        saved
    }

    fn append(&self, store: &Mutex<Store>) -> io::Result<()> {
        let mut file = File::options().append(true).create(true).open(&self.path)?;
        loop {
            let batch = lock(store).take_unsaved(POINTS_PER_LINE);
            if batch.is_empty() {
                return Ok(());
            }
            self.write_line(&mut file, batch)?;
        }
    }

    fn rewrite(&self, store: &Mutex<Store>) -> io::Result<()> {
        let new = self.path.with_extension("new");
        let written = self.write_all(&new, store).and_then(|()| fs::rename(&new, &self.path));
        if written.is_err() {
            // On a full disk, the archive needs the space more.
            let _ = fs::remove_file(&new);
        }
        written
    }

    fn write_all(&self, path: &Path, store: &Mutex<Store>) -> io::Result<()> {
        let mut file = File::create(path)?;
        // These points are written below. Those that change meanwhile count as unsaved again.
        lock(store).mark_saved();
        let keys: Vec<BlockKey> = lock(store).digests(None).map(|(key, _)| key).collect();
        for keys in keys.chunks(BLOCKS_PER_LINE) {
            let batch = lock(store).export(keys);
            self.write_line(&mut file, batch)?;
        }
        file.sync_data()
    }

    /// The line break comes first, to end a line that a crash has left incomplete.
    fn write_line(&self, file: &mut File, batch: PointBatch) -> io::Result<()> {
        let mut text = vec![b'\n'];
        serde_json::to_writer(&mut text, &Line { mesh: self.mesh, batch })?;
        file.write_all(&text)
    }
}

#[cfg(test)]
mod tests {
    use keyval_types::NodeId;

    use super::*;
    use crate::actors::state::timeseries::{DAY_MS, Point};

    const NOW: u64 = 20_000 * DAY_MS;

    fn record(store: &Mutex<Store>, at_ms: u64) {
        lock(store).record(NodeId(1), at_ms, &Point::sample(|_| 1.0, |_| 1));
    }

    fn digests(store: &Mutex<Store>) -> Vec<(BlockKey, u64)> {
        lock(store).digests(None).collect()
    }

    fn loaded(path: &Path, mesh: MeshId) -> Vec<(BlockKey, u64)> {
        let store = Mutex::default();
        SeriesFile::load(path.to_owned(), mesh, &store, NOW);
        digests(&store)
    }

    #[test]
    fn a_torn_line_and_another_meshs_lines_are_skipped() {
        let (folder, store) = (tempfile::tempdir().unwrap(), Mutex::default());
        let path = folder.path().join("series");
        fs::write(&path, b"\n{\"mesh\":\xff").unwrap();
        let mut file = SeriesFile::load(path.clone(), MeshId(1), &store, NOW);
        record(&store, NOW);
        file.save(&store).unwrap();
        assert_eq!(loaded(&path, MeshId(1)), digests(&store));
        assert!(loaded(&path, MeshId(2)).is_empty());
    }

    #[test]
    fn the_file_stays_bounded_and_catches_up_after_a_failure() {
        let (folder, store) = (tempfile::tempdir().unwrap(), Mutex::default());
        let path = folder.path().join("absent/series");
        let mut file = SeriesFile::load(path.clone(), MeshId(1), &store, NOW);
        record(&store, NOW - 2_000);
        assert!(file.save(&store).is_err());
        fs::create_dir(folder.path().join("absent")).unwrap();
        for _ in 0..500 {
            record(&store, NOW);
            file.save(&store).unwrap();
        }
        assert!(fs::metadata(&path).unwrap().len() <= 5 * lock(&store).bytes() as u64);
        assert_eq!(loaded(&path, MeshId(1)), digests(&store));
    }
}
