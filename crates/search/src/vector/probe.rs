//! The vector of a query, and its distance from stored vectors: exact, or bounded from below.

use fearless_simd::prelude::*;
use fearless_simd::{i8x32, i16x16, i32x8};

use super::sketch::{differing_bits, likely_cosines, sketch};
use super::{Metric, VectorType, dot};

/// Codes are padded with zeros to a multiple of this, the width of the kernel.
pub(super) const LANES: usize = 32;
/// Covers the rounding of distances to `f32`, relative to the terms that make up a distance.
const SLACK: f64 = 1e-6;

/// How integer codes relate to the vector that they were rounded from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rounding {
    /// The value of the code 1.
    step: f64,
    /// The length of the difference between the vector and its codes.
    error: f64,
    /// The length of the vector.
    pub length: f64,
}

/// Rounds a vector to codes of at most `max_code`. For the cosine, it is scaled to length 1 first.
pub(super) fn quantize(vector: &[f64], metric: Metric, max_code: i16) -> (Vec<i16>, Rounding) {
    let length = dot(vector, vector).sqrt();
    let largest = vector.iter().fold(0.0, |largest: f64, element| largest.max(element.abs()));
    let step = if largest == 0.0 { 1.0 } else { largest / f64::from(max_code) };
    let inverse = 1.0 / step;
    let mut codes: Vec<i16> =
        vector.iter().map(|element| (element * inverse + 0.5_f64.copysign(*element)) as i16).collect();
    let errors = vector.iter().zip(&codes).map(|(element, code)| element - step * f64::from(*code));
    let error = errors.map(|error| error * error).sum::<f64>().sqrt();
    codes.resize(vector.len().next_multiple_of(LANES), 0);
    let scale = if metric == Metric::Cosine && length > 0.0 { 1.0 / length } else { 1.0 };
    (codes, Rounding { step: step * scale, error: error * scale, length: length * scale })
}

#[derive(Debug)]
pub(crate) struct Probe {
    vector_type: VectorType,
    vector: Vec<f64>,
    codes: Vec<i16>,
    rounding: Rounding,
    /// Empty if the search is exact.
    pub(super) sketch: Vec<u64>,
    likely_cosines: Vec<f64>,
}

impl Probe {
    pub fn exact(vector_type: VectorType, vector: Vec<f64>) -> Self {
        // The dot product of the codes must fit an `i32`.
        let max_code = i32::MAX as usize / (i8::MAX as usize * vector.len());
        let (codes, rounding) = quantize(&vector, vector_type.metric, max_code.try_into().unwrap_or(i16::MAX));
        Self { vector_type, vector, codes, rounding, sketch: Vec::new(), likely_cosines: Vec::new() }
    }

    /// Uses the sketches, if the field has them.
    pub fn approximate(mut self, ef_runtime: u64) -> Self {
        if self.vector_type.is_sketched() && self.rounding.length > 0.0 {
            self.sketch = sketch(&self.vector);
            self.likely_cosines = likely_cosines(self.vector.len(), ef_runtime);
        }
        self
    }

    pub fn vector_type(&self) -> &VectorType {
        &self.vector_type
    }

    pub fn distance(&self, vector: &[f64]) -> f64 {
        self.vector_type.distance(&self.vector, vector)
    }

    /// What `KNN` ranks a vector at `distance` by. It is never less than the distance.
    pub fn rank(&self, vector: &[f64], distance: f64) -> f64 {
        if self.sketch.is_empty() {
            return distance;
        }
        distance.max(self.likely_bound(&sketch(vector), || dot(vector, vector).sqrt()))
    }

    /// A distance that the sketched vector of this length is unlikely to be below.
    #[inline(always)]
    pub(super) fn likely_bound(&self, sketch: &[u64], length: impl Fn() -> f64) -> f64 {
        let cosine = self.likely_cosines[differing_bits(&self.sketch, sketch)];
        if self.vector_type.metric == Metric::Cosine {
            return 1.0 - cosine;
        }
        let length = length();
        self.bound(cosine * length * self.rounding.length, length)
    }

    /// A distance that the vector with these codes is certainly not below.
    #[inline(always)]
    pub(super) fn certain_bound<S: Simd>(&self, simd: S, codes: &[i8], stored: &Rounding) -> f64 {
        let own = &self.rounding;
        let estimate = f64::from(dot_codes(simd, codes, &self.codes)) * stored.step * own.step;
        // By the Cauchy-Schwarz inequality, for each side's rounding error.
        let error = stored.error * own.length + own.error * (stored.length + stored.error);
        self.bound(estimate + error, stored.length)
    }

    /// The least distance of a vector of this length whose dot product is at most `product`.
    #[inline(always)]
    fn bound(&self, product: f64, length: f64) -> f64 {
        let own_length = self.rounding.length;
        match self.vector_type.metric {
            Metric::L2 => {
                let squares = length * length + own_length * own_length;
                squares - 2.0 * product - SLACK * squares - f64::from(f32::MIN_POSITIVE)
            }
            Metric::InnerProduct | Metric::Cosine => {
                let bound = 1.0 - product - SLACK * (1.0 + length * own_length);
                // Below the range of `f32`, the distance is rounded to minus infinity.
                if bound < f64::from(f32::MIN) { f64::NEG_INFINITY } else { bound }
            }
        }
    }
}

#[inline(always)]
fn dot_codes<S: Simd>(simd: S, stored: &[i8], query: &[i16]) -> i32 {
    let mut sums = i32x8::splat(simd, 0);
    for (stored, query) in stored.as_chunks::<LANES>().0.iter().zip(query.as_chunks::<LANES>().0) {
        let (low, high) = simd.widen_i8x32(i8x32::from_slice(simd, stored));
        sums += simd.pairwise_dot_product_i16x16(low, i16x16::from_slice(simd, &query[..LANES / 2]));
        sums += simd.pairwise_dot_product_i16x16(high, i16x16::from_slice(simd, &query[LANES / 2..]));
    }
    sums.reduce_sum()
}
