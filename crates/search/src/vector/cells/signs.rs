//! Points as one bit for each dimension: the signs of their differences from a centre.
//!
//! The product of any vector with such a difference is estimated by its product with the signs,
//! times a factor. The estimate has no bias, and a known deviation (RaBitQ: Gao and Long, 2024).
//! The product with the signs is a sum of table entries, one for every four dimensions. Rows lie
//! transposed in groups, so that one instruction looks up those dimensions for a whole group.

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, f32x16, u8x16, u8x32, u16x16};

use super::rotation::{squared_distance, sum_pairs};

pub(super) const GROUP_ROWS: usize = 32;

/// The greatest entry of a table, so that the sum of two fits a byte.
const MAX_ENTRY: f32 = 127.0;
/// Keeps the inverse of a step finite.
const LEAST_STEP: f32 = 1e-30;
/// So many bytes of a row can be summed in 16 bits.
const SUMMED_BYTES: usize = 256;

/// What the rows are to estimate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Measure {
    SquaredDistance,
    NegatedProduct,
}

/// The products of one vector with all combinations of signs, rounded.
#[derive(Debug)]
pub(super) struct Tables {
    /// Two for each byte of a row.
    entries: Vec<[u8; 16]>,
    /// The value of the entry 1.
    step: f32,
    /// The value of a sum of zero.
    least: f32,
    /// The standard deviation of a sum's rounding error.
    deviation: f32,
}

impl Tables {
    pub fn new(vector: &[f32]) -> Self {
        let quarters = vector.as_chunks::<4>().0;
        let extent = |quarter: &[f32; 4]| quarter.iter().map(|element| element.abs()).sum::<f32>();
        let step = (2.0 * quarters.iter().map(extent).fold(0.0, f32::max) / MAX_ENTRY).max(LEAST_STEP);
        let mut entries = vec![[0; 16]; quarters.len()];
        dispatch!(Level::new(), simd => fill_tables(simd, quarters, 2.0 / step, &mut entries));
        Self {
            entries,
            step,
            least: -sum_pairs(vector, vector, |element, _| element.abs()),
            deviation: step * (quarters.len() as f32 / 12.0).sqrt(),
        }
    }

    /// The sum of the entries for each row of a group.
    #[inline(always)]
    fn sums<S: Simd>(&self, simd: S, group: &[[u8; GROUP_ROWS]]) -> [f32; GROUP_ROWS] {
        let mut totals = [0.0; GROUP_ROWS];
        for (bytes, tables) in group.chunks(SUMMED_BYTES).zip(self.entries.as_chunks::<2>().0.chunks(SUMMED_BYTES)) {
            let mut first_rows = u16x16::splat(simd, 0);
            let mut last_rows = u16x16::splat(simd, 0);
            for (bytes, [low, high]) in bytes.iter().zip(tables) {
                let bytes = u8x32::from_slice(simd, bytes);
                let low = u8x16::from_slice(simd, low);
                let high = u8x16::from_slice(simd, high);
                let entries = simd.combine_u8x16(low, low).swizzle_dyn_within_blocks(bytes & u8x32::splat(simd, 15))
                    + simd.combine_u8x16(high, high).swizzle_dyn_within_blocks(simd.shr_u8x32(bytes, 4));
                let (first, last) = simd.widen_u8x32(entries);
                first_rows += first;
                last_rows += last;
            }
            let sums = simd.combine_u16x16(first_rows, last_rows);
            totals.iter_mut().zip(sums.as_slice()).for_each(|(total, sum)| *total += f32::from(*sum));
        }
        totals
    }
}

/// An entry is the sum of the elements that its bits select, above the least such sum.
#[inline(always)]
fn fill_tables<S: Simd>(simd: S, quarters: &[[f32; 4]], scale: f32, tables: &mut [[u8; 16]]) {
    // Adding this rounds a small number to an integer in the lowest bits.
    const ROUNDER: f32 = (1 << 23) as f32;
    let selects = [0, 1, 2, 3].map(|bit| std::array::from_fn::<f32, 16, _>(|signs| (signs >> bit & 1) as f32));
    for (quarter, table) in quarters.iter().zip(tables) {
        let mut sums = f32x16::splat(simd, 0.0);
        for (element, selects) in quarter.iter().zip(&selects) {
            let steps = element * scale;
            sums += f32x16::from_slice(simd, selects) * steps - (steps - steps.abs()) / 2.0;
        }
        let rounded = sums + ROUNDER;
        table.iter_mut().zip(rounded.as_slice()).for_each(|(entry, sum)| *entry = sum.to_bits() as u8);
    }
}

/// A vector as seen from the centre of some rows.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub tables: &'a Tables,
    /// The measure of the centre itself.
    pub centre: f32,
    /// The length of what is multiplied with the rows' differences.
    pub length: f32,
    /// How many standard deviations a bound lies below its estimate.
    pub deviations: f32,
}

/// A row's estimate is the centre's measure, plus `base`, less `factor` times the product with its signs.
#[derive(Clone, Debug, Default)]
struct Coefficients {
    base: [f32; GROUP_ROWS],
    factor: [f32; GROUP_ROWS],
    /// The standard deviation of the estimate, for a [`View::length`] of 1.
    deviation: [f32; GROUP_ROWS],
}

/// Rotated points near one centre.
#[derive(Debug, Default)]
pub(super) struct SignRows {
    pub centre: Vec<f32>,
    /// For each group, one item for every eight dimensions.
    signs: Vec<[u8; GROUP_ROWS]>,
    coefficients: Vec<Coefficients>,
    len: usize,
}

impl SignRows {
    pub fn new(centre: Vec<f32>) -> Self {
        Self { centre, ..Self::default() }
    }

    fn row_bytes(&self) -> usize {
        self.centre.len() / 8
    }

    /// Bytes on the heap.
    pub fn size(&self) -> usize {
        size_of_val(&self.centre[..]) + size_of_val(&self.signs[..]) + size_of_val(&self.coefficients[..])
    }

    /// The units of a [`Budget`](crate::Budget) for [`SignRows::scan`].
    pub fn scan_work(&self) -> usize {
        100 + 4 * self.signs.len() + 32 * self.coefficients.len()
    }

    /// Asks the memory for the first rows, which a [scan](SignRows::scan) would wait for.
    pub fn prefetch(&self) {
        self.prefetch_group(0);
        self.prefetch_group(1);
    }

    #[inline(always)]
    fn prefetch_group(&self, group: usize) {
        let Some(coefficients) = self.coefficients.get(group) else { return };
        for line in self.signs[group * self.row_bytes()..][..self.row_bytes()].chunks(2) {
            branches::prefetch_read_data::<_, 0>(line.as_ptr());
        }
        for array in [&coefficients.base, &coefficients.factor, &coefficients.deviation] {
            array.chunks(16).for_each(|line| branches::prefetch_read_data::<_, 0>(line.as_ptr()));
        }
    }

    /// Adds a point that lies within `error` of the vector that it stands for. Returns its distance
    /// from the centre.
    pub fn push(&mut self, point: &[f32], error: f32, measure: Measure) -> f32 {
        let row_bytes = self.row_bytes();
        let group = self.len / GROUP_ROWS;
        let lane = self.len % GROUP_ROWS;
        self.len += 1;
        if lane == 0 {
            self.signs.reserve_exact(row_bytes);
            self.signs.resize((group + 1) * row_bytes, [0; GROUP_ROWS]);
            self.coefficients.reserve_exact(1);
            self.coefficients.push(Coefficients::default());
        }
        let eights = point.as_chunks::<8>().0.iter().zip(self.centre.as_chunks::<8>().0);
        for (bytes, (point, centre)) in self.signs[group * row_bytes..].iter_mut().zip(eights) {
            bytes[lane] = (0..8).map(|bit| u8::from(point[bit] > centre[bit]) << bit).sum();
        }

        let dimensions = point.len() as f32;
        let square = squared_distance(point, &self.centre);
        let product_with_signs = sum_pairs(point, &self.centre, |element, middle| (element - middle).abs());
        let factor = square / product_with_signs.max(f32::MIN_POSITIVE);
        // The scaled signs differ from the difference by a vector at right angles to it.
        let deviation = ((dimensions * factor * factor - square).abs() + error * error).sqrt() / dimensions.sqrt();
        let (base, scale) = match measure {
            Measure::NegatedProduct => (0.0, 1.0),
            Measure::SquaredDistance => {
                // The tables are those of the vector, so the centre's product with the signs is taken out here.
                let share =
                    sum_pairs(point, &self.centre, |element, middle| if element > middle { middle } else { -middle });
                ((square.sqrt() - error).max(0.0).powi(2) + 2.0 * factor * share, 2.0)
            }
        };
        let coefficients = &mut self.coefficients[group];
        coefficients.base[lane] = base;
        coefficients.factor[lane] = scale * factor;
        coefficients.deviation[lane] = scale * deviation;
        square.sqrt()
    }

    /// Moves the last row into the place of `row`.
    pub fn swap_remove(&mut self, row: usize) {
        self.len -= 1;
        let row_bytes = self.row_bytes();
        let [(group, lane), (last_group, last_lane)] = [row, self.len].map(|row| (row / GROUP_ROWS, row % GROUP_ROWS));
        if row != self.len {
            for byte in 0..row_bytes {
                self.signs[group * row_bytes + byte][lane] = self.signs[last_group * row_bytes + byte][last_lane];
            }
            let last = self.coefficients[last_group].clone();
            let coefficients = &mut self.coefficients[group];
            coefficients.base[lane] = last.base[last_lane];
            coefficients.factor[lane] = last.factor[last_lane];
            coefficients.deviation[lane] = last.deviation[last_lane];
        }
        if last_lane == 0 {
            self.signs.truncate(last_group * row_bytes);
            self.signs.shrink_to_fit();
            self.coefficients.pop();
            self.coefficients.shrink_to_fit();
        }
    }

    /// Calls `visit` with each row whose measure is likely to be within `limit`, and with the value
    /// that it is unlikely to be below. That is minus infinity if a vector is too long for `f32`.
    pub fn scan(&self, view: View<'_>, limit: f32, mut visit: impl FnMut(usize, f32)) {
        dispatch!(Level::new(), simd => self.scan_with(simd, view, limit, &mut visit));
    }

    #[inline(always)]
    fn scan_with<S: Simd>(&self, simd: S, view: View<'_>, limit: f32, visit: &mut impl FnMut(usize, f32)) {
        let tables = view.tables;
        let greatest_offset = tables.least + view.deviations * tables.deviation;
        let reach = view.deviations * view.length;
        for (group, (signs, own)) in self.signs.chunks(self.row_bytes()).zip(&self.coefficients).enumerate() {
            self.prefetch_group(group + 2);
            let mut bounds = tables.sums(simd, signs);
            let mut excluded = 0_u32;
            for (lane, bound) in bounds.iter_mut().enumerate() {
                let product = *bound * tables.step + greatest_offset;
                let sum = view.centre + own.base[lane] - own.factor[lane] * product - own.deviation[lane] * reach;
                *bound = if sum < f32::INFINITY { sum } else { f32::NEG_INFINITY };
                excluded |= u32::from(*bound > limit) << lane;
            }
            let rows = (self.len - group * GROUP_ROWS).min(GROUP_ROWS);
            let mut lanes = !excluded & u32::MAX >> (GROUP_ROWS - rows);
            while lanes != 0 {
                let lane = lanes.trailing_zeros() as usize;
                lanes &= lanes - 1;
                visit(group * GROUP_ROWS + lane, bounds[lane]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::super::rotation::{dot, rotated};
    use super::*;

    #[test]
    fn an_estimate_has_no_bias_and_the_deviation_that_its_row_states() {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        // The largest needs several sums, and the offset makes the tables' rounding count.
        for (dimensions, offset) in [(128, 0.0), (200, 100.0), (5_000, 0.0)] {
            for measure in [Measure::SquaredDistance, Measure::NegatedProduct] {
                let mut point = || rotated((0..dimensions).map(|_| offset + random.gen_range(-1.0..1.0)).collect());
                let query = point();
                let mut rows = SignRows::new(point());
                let mut points: Vec<_> = (0..450).map(|_| point()).collect();
                points.iter().for_each(|point| _ = rows.push(point, 0.0, measure));
                for row in (0..50).map(|it| 7 * it) {
                    points.swap_remove(row);
                    rows.swap_remove(row);
                }

                let exact = |point: &[f32]| match measure {
                    Measure::SquaredDistance => squared_distance(&query, point),
                    Measure::NegatedProduct => -dot(&query, point),
                };
                let square =
                    if measure == Measure::SquaredDistance { exact(&rows.centre) } else { dot(&query, &query) };
                let length = square.sqrt();
                let tables = Tables::new(&query);
                let too_high = |deviations| {
                    let view = View { tables: &tables, centre: exact(&rows.centre), length, deviations };
                    let mut count = 0;
                    rows.scan(view, f32::INFINITY, |row, bound| count += usize::from(bound > exact(&points[row])));
                    count
                };
                let counts = [-3.0, 0.0, 0.5, 3.0].map(too_high);
                let is_normal = counts[0] >= 396 && (130..270).contains(&counts[1]) && counts[2] > 50 && counts[3] <= 4;
                assert!(is_normal, "{dimensions} dimensions, {measure:?}: {counts:?} of 400");
            }
        }
    }
}
