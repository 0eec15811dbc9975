//! The quantized vectors of one field, for one block of documents.

use fearless_simd::{Level, Simd, dispatch};

use super::VectorType;
use super::probe::{LANES, Probe, Rounding, quantize};
use super::sketch::{sketch, sketch_words};
use crate::budget::Budget;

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
}

impl Column {
    pub fn push(&mut self, vector_type: &VectorType, owner: u8, vector: &[f64]) {
        let (codes, rounding) = quantize(vector, vector_type.metric, i8::MAX.into());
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
    }

    /// Bytes on the heap.
    pub fn size(&self) -> usize {
        let roundings = self.roundings.capacity() * size_of::<Rounding>();
        self.owners.capacity() + roundings + self.codes.capacity() + 8 * self.sketches.capacity()
    }

    /// Those of the `wanted` documents that may rank within `limit`, in order, each with a lower
    /// bound of its rank.
    pub fn scan(&self, probe: &Probe, wanted: Offsets, limit: f64, budget: &mut Budget) -> Vec<(u8, f64)> {
        let mut found = Vec::new();
        let compared = dispatch!(Level::new(), simd => self.scan_rows(simd, probe, wanted, limit, &mut found));
        let width = probe.vector_type().dimensions;
        budget.spend(50 + self.owners.len() * (2 + 2 * probe.sketch.len()) + compared * (10 + width / 5));
        found.sort_unstable_by(|left, right| left.0.cmp(&right.0).then(left.1.total_cmp(&right.1)));
        found.dedup_by_key(|(owner, _)| *owner);
        found
    }

    /// Returns the number of rows whose codes were compared.
    #[inline(always)]
    fn scan_rows<S: Simd>(
        &self,
        simd: S,
        probe: &Probe,
        wanted: Offsets,
        limit: f64,
        found: &mut Vec<(u8, f64)>,
    ) -> usize {
        let dimensions = probe.vector_type().dimensions;
        let width = dimensions.next_multiple_of(LANES);
        let words = sketch_words(dimensions);
        let mut compared = 0;
        for (row, owner) in self.owners.iter().enumerate() {
            if !wanted.contains(*owner) {
                continue;
            }
            let mut bound = f64::NEG_INFINITY;
            if !probe.sketch.is_empty() {
                bound = probe.likely_bound(&self.sketches[row * words..][..words], || self.roundings[row].length);
                if bound > limit {
                    continue;
                }
            }
            compared += 1;
            bound = bound.max(probe.certain_bound(simd, &self.codes[row * width..][..width], &self.roundings[row]));
            if bound <= limit {
                found.push((*owner, bound));
            }
        }
        compared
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
