//! Decides when a quiet archive returns space to the file system. docs/sizing.md states the resulting bound.
//!
//! Two steps do that. A *pass* compacts every range, which empties the log and the annex and drops deleted keys. Then redb moves its
//! pages to the front of its file and truncates it.

/// Fewer wasted bytes than this are not worth compacting every range.
const MIN_WASTE: u64 = 1 << 20;

/// Free space in the redb file below this size is not worth moving pages.
const MIN_FREE: u64 = 4 << 20;

/// redb moves its pages in one call, during which nothing is archived. So a file with more content than this is left to reuse its space.
const MAX_MOVED: u64 = 64 << 20;

#[derive(Debug, Default)]
pub struct Reclaim {
    /// Set while all ranges are being compacted to free space: the appends with lower numbers are to be compacted.
    pass: Option<u64>,
    /// The bytes beyond the size of the live data that the last full compaction left. Another one would not free them either.
    residue: u64,
    /// The bytes of data in the redb file, and its size on disk, after it was last shrunk.
    shrunk: Option<(u64, u64)>,
}

impl Reclaim {
    /// Starts compacting all ranges if `used` exceeds 1.5 times `live`. That rewrites at most twice as many bytes as it frees.
    pub fn plan_pass(&mut self, used: u64, live: u64, next_append: u64) {
        if used > (live + self.residue) * 3 / 2 + MIN_WASTE {
            self.pass.get_or_insert(next_append);
        }
    }

    pub fn pass(&self) -> Option<u64> {
        self.pass
    }

    /// Called when nothing is left to compact. Remembers how many bytes compaction could not free.
    pub fn finish_pass(&mut self, used: u64, live: u64) {
        let residue = used.saturating_sub(live);
        self.residue = if self.pass.take().is_some() { residue } else { residue.min(self.residue) };
    }

    /// Whether to shrink a redb file that takes `on_disk` bytes for this much content.
    pub fn should_shrink(&self, content: u64, on_disk: u64) -> bool {
        let has_changed = |(old_content, old_on_disk)| content < old_content / 2 || on_disk > old_on_disk + MIN_FREE;
        content <= MAX_MOVED && on_disk > 2 * content + MIN_FREE && self.shrunk.is_none_or(has_changed)
    }

    pub fn record_shrink(&mut self, content: u64, on_disk: u64) {
        self.shrunk = Some((content, on_disk));
    }
}
