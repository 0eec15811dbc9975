//! The quantized vectors of one field, for one block of documents.

use fearless_simd::{Level, Simd, dispatch};

use super::VectorType;
use super::probe::{CentredProbe, LANES, Probe, Rounding, quantize, quantize_near, scaled};
use super::sketch::sketch;
use crate::budget::Budget;

/// A scan waits for memory more than it computes, so it asks for the codes of later rows early.
const PREFETCHED_ROWS: usize = 8;
const CACHE_LINE_BYTES: usize = 64;

/// A set of documents within a block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Offsets([u64; 4]);

impl Offsets {
    /// The offsets from `first` on.
    pub fn starting_at(first: u8) -> Self {
        let skipped = |word: usize| u32::from(first).saturating_sub(64 * word as u32);
        Self(std::array::from_fn(|word| u64::MAX.checked_shl(skipped(word)).unwrap_or(0)))
    }

    pub fn insert(&mut self, offset: u8) {
        self.0[usize::from(offset / 64)] |= 1 << (offset % 64);
    }

    #[inline(always)]
    pub fn contains(&self, offset: u8) -> bool {
        self.0[usize::from(offset / 64)] >> (offset % 64) & 1 == 1
    }

    pub fn iter(mut self) -> impl Iterator<Item = u8> {
        std::iter::from_fn(move || {
            let word = self.0.iter().position(|word| *word != 0)?;
            let bit = self.0[word].trailing_zeros();
            self.0[word] &= !(1 << bit);
            Some(64 * word as u8 + bit as u8)
        })
    }
}

/// Parallel arrays with a row for each vector, in no order. A JSON document may have several rows.
#[derive(Debug, Default)]
pub(crate) struct Column {
    /// The offset of each row's document.
    owners: Vec<u8>,
    roundings: Vec<Rounding>,
    codes: Vec<i8>,
    sketches: Vec<u64>,
    /// A [`scaled`] vector that the block has or had. It stays while a row is centred on it.
    centre: Vec<f64>,
}

impl Column {
    pub fn push(&mut self, vector_type: &VectorType, owner: u8, vector: &[f64]) {
        let point = scaled(vector, vector_type.metric);
        let near = quantize_near(&point, &self.centre);
        if near.is_none() && !self.roundings.iter().any(Rounding::is_centred) {
            self.centre = point;
        }
        let (codes, rounding) = near.unwrap_or_else(|| quantize(vector, vector_type.metric, i8::MAX.into()));
        self.owners.push(owner);
        self.roundings.push(rounding);
        self.codes.extend(codes.iter().map(|code| *code as i8));
        if vector_type.is_sketched() {
            self.sketches.extend(sketch(vector));
        }
    }

    pub fn remove(&mut self, owner: u8) {
        for row in (0..self.owners.len()).rev() {
            if self.owners[row] == owner {
                let rows = self.owners.len();
                swap_remove_row(&mut self.owners, row, rows);
                swap_remove_row(&mut self.roundings, row, rows);
                swap_remove_row(&mut self.codes, row, rows);
                swap_remove_row(&mut self.sketches, row, rows);
            }
        }
        if self.owners.is_empty() {
            self.centre = Vec::new();
        }
    }

    /// Bytes on the heap.
    pub fn size(&self) -> usize {
        let roundings = self.roundings.capacity() * size_of::<Rounding>();
        self.owners.capacity()
            + roundings
            + self.codes.capacity()
            + 8 * (self.sketches.capacity() + self.centre.capacity())
    }

    /// Those of the `wanted` documents that may rank within `limit`, in order, each with a lower
    /// bound of its rank.
    pub fn scan(&self, probe: &Probe, wanted: Offsets, limit: f64, budget: &mut Budget) -> Vec<(u8, f64)> {
        let level = Level::new();
        let rows = dispatch!(level, _ => self.likely_rows(probe, wanted, limit));
        let mut centred = None;
        let mut found = dispatch!(level, simd => self.possible_owners(simd, probe, &mut centred, &rows, limit));
        let dimensions = probe.vector_type().dimensions;
        budget.spend(centred.map_or(0, |_| 4 * dimensions));
        budget.spend(50 + self.owners.len() * (2 + 2 * probe.sketch.len()) + rows.len() * (10 + dimensions / 5));
        found.sort_unstable_by(|left, right| left.0.cmp(&right.0).then(left.1.total_cmp(&right.1)));
        found.dedup_by_key(|(owner, _)| *owner);
        found
    }

    /// The wanted rows that their sketches do not exclude, each with the sketch's bound.
    #[inline(always)]
    fn likely_rows(&self, probe: &Probe, wanted: Offsets, limit: f64) -> Vec<(usize, f64)> {
        let words = probe.sketch.len();
        let mut rows = Vec::with_capacity(self.owners.len());
        for (row, owner) in self.owners.iter().enumerate() {
            if !wanted.contains(*owner) {
                continue;
            }
            let bound = match words {
                0 => f64::NEG_INFINITY,
                _ => probe.likely_bound(&self.sketches[row * words..][..words], || self.roundings[row].length),
            };
            if bound <= limit {
                rows.push((row, bound));
            }
        }
        rows
    }

    /// The owners of those rows that their codes do not exclude either. The first centred row sets `centred`.
    #[inline(always)]
    fn possible_owners<S: Simd>(
        &self,
        simd: S,
        probe: &Probe,
        centred: &mut Option<CentredProbe>,
        rows: &[(usize, f64)],
        limit: f64,
    ) -> Vec<(u8, f64)> {
        let width = probe.vector_type().dimensions.next_multiple_of(LANES);
        let codes = |row: usize| &self.codes[row * width..][..width];
        let prefetch = |row: usize| {
            branches::prefetch_read_data::<_, 0>(&self.roundings[row]);
            for line in codes(row).chunks(CACHE_LINE_BYTES) {
                branches::prefetch_read_data::<_, 0>(line.as_ptr());
            }
        };
        rows.iter().take(PREFETCHED_ROWS).for_each(|(row, _)| prefetch(*row));
        let mut found = Vec::new();
        for (position, &(row, likely)) in rows.iter().enumerate() {
            if let Some((ahead, _)) = rows.get(position + PREFETCHED_ROWS) {
                prefetch(*ahead);
            }
            let rounding = &self.roundings[row];
            let certain = if rounding.is_centred() {
                let centred = centred.get_or_insert_with(|| probe.centred(&self.centre));
                probe.centred_bound(simd, centred, codes(row), rounding)
            } else {
                probe.certain_bound(simd, codes(row), rounding)
            };
            let bound = likely.max(certain);
            if bound <= limit {
                found.push((self.owners[row], bound));
            }
        }
        found
    }
}

/// Moves the last of `rows` rows into the place of `row`.
fn swap_remove_row<T: Copy>(array: &mut Vec<T>, row: usize, rows: usize) {
    let width = array.len() / rows;
    let last = array.len() - width;
    array.copy_within(last.., row * width);
    array.truncate(last);
    if array.len() <= array.capacity() / 4 {
        array.shrink_to(2 * array.len());
    }
}
