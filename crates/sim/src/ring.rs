//! The simulated rings of a host. The page cache outlasts a process, and a power cut keeps any subset of the pages that differ from
//! the disk.

use keyval_types::Incarnation;
use rand::Rng;

/// The size of a ring. It is small, so that rings wrap and fill up.
pub const RING_BYTES: usize = 16 << 10;

/// The unit in which the cache is written back. It is small too, so that many frames span several.
const PAGE_BYTES: usize = 256;

/// The seed of the frames' checksums.
pub const SALT: u64 = 1;

/// One ring for each worker.
#[derive(Debug, Default)]
pub struct Rings {
    files: Vec<File>,
    /// The first incarnation after the last power cut.
    pub intact_since: Incarnation,
}

#[derive(Clone, Debug)]
struct File {
    cached: Vec<u8>,
    on_disk: Vec<u8>,
}

impl Rings {
    /// The contents that a process reads.
    pub fn contents(&self) -> impl Iterator<Item = &[u8]> {
        self.files.iter().map(|file| &file.cached[..])
    }

    /// Writes a frame to the cache.
    pub fn write(&mut self, worker: usize, offset: u64, frame: &[u8]) {
        if self.files.len() <= worker {
            self.files.resize(worker + 1, File { cached: vec![0; RING_BYTES], on_disk: vec![0; RING_BYTES] });
        }
        self.files[worker].cached[offset as usize..][..frame.len()].copy_from_slice(frame);
    }

    /// Loses the cache, of which a random share had been written back. `next` is the incarnation that starts afterwards.
    pub fn lose_power(&mut self, next: Incarnation, random: &mut impl Rng) {
        self.intact_since = next;
        for file in &mut self.files {
            let share = random.gen_range(0.0..=1.0);
            for (old, new) in file.on_disk.chunks_mut(PAGE_BYTES).zip(file.cached.chunks(PAGE_BYTES)) {
                if random.gen_bool(share) {
                    old.copy_from_slice(new);
                }
            }
            file.cached.clone_from(&file.on_disk);
        }
    }
}
