//! The vector of a query, and its distance from stored vectors: exact, or bounded from below.

use fearless_simd::prelude::*;
use fearless_simd::{i8x32, i16x16, i32x8};

use super::{Metric, VectorType, dot, sum_pairs};

/// A lesser `EF_RUNTIME` counts as this one.
const DEFAULT_EF_RUNTIME: u64 = 10;

/// Codes are padded with zeros to a multiple of this, the width of the kernel.
pub(super) const LANES: usize = 32;
/// Covers the rounding of distances to `f32`, relative to the terms that make up a distance.
const SLACK: f64 = 1e-6;

/// Covers the rounding of a cosine in `f64`.
const COSINE_SLACK: f64 = 1e-10;
/// A vector is close to a centre within this share of its length. Others gain too little to pay for
/// rounding the query again.
const CLOSENESS: f64 = 0.25;

/// How integer codes relate to the vector that they were rounded from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rounding {
    /// The value of the code 1.
    pub step: f64,
    /// The length of the difference between the vector and its codes.
    pub error: f64,
    /// The length of the vector.
    length: f64,
    /// The length of what was rounded: the vector, or its shorter difference from a centre.
    coded_length: f64,
}

impl Rounding {
    pub fn is_centred(&self) -> bool {
        self.coded_length < self.length
    }
}

/// A vector as its codes describe it. For the cosine, it is scaled to length 1.
pub(super) fn scaled(vector: &[f64], metric: Metric) -> Vec<f64> {
    let length = dot(vector, vector).sqrt();
    let scale = if metric == Metric::Cosine && length > 0.0 { 1.0 / length } else { 1.0 };
    vector.iter().map(|element| element * scale).collect()
}

fn difference(point: &[f64], centre: &[f64]) -> Vec<f64> {
    point.iter().zip(centre).map(|(element, middle)| element - middle).collect()
}

/// Rounds the difference of a [`scaled`] vector from a centre to bytes, if the two are close.
pub(super) fn quantize_near(point: &[f64], centre: &[f64]) -> Option<(Vec<i16>, Rounding)> {
    let length = dot(point, point).sqrt();
    if centre.is_empty() || sum_pairs(point, centre, |a, b| (a - b) * (a - b)).sqrt() >= CLOSENESS * length {
        return None;
    }
    let (codes, rounding) = quantize(&difference(point, centre), Metric::L2, i8::MAX.into());
    Some((codes, Rounding { length, ..rounding }))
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
    let length = length * scale;
    (codes, Rounding { step: step * scale, error: error * scale, length, coded_length: length })
}

/// The codes of a query's vector, or of its difference from a centre.
#[derive(Debug)]
pub(super) struct QueryCodes {
    codes: Vec<i16>,
    rounding: Rounding,
}

impl QueryCodes {
    fn new(vector: &[f64], metric: Metric) -> Self {
        // The dot product of the codes must fit an `i32`.
        let max_code = i32::MAX as usize / (i8::MAX as usize * vector.len());
        let (codes, rounding) = quantize(vector, metric, max_code.try_into().unwrap_or(i16::MAX));
        Self { codes, rounding }
    }

    /// The greatest dot product that what was rounded on both sides can have.
    #[inline(always)]
    fn greatest_product<S: Simd>(&self, simd: S, codes: &[i8], stored: &Rounding) -> f64 {
        let own = &self.rounding;
        let estimate = f64::from(dot_codes(simd, codes, &self.codes)) * stored.step * own.step;
        // By the Cauchy-Schwarz inequality, for each side's rounding error.
        estimate + stored.error * own.coded_length + own.error * (stored.coded_length + stored.error)
    }
}

/// A query as seen from the centre of a block.
#[derive(Debug)]
pub(super) enum CentredProbe {
    /// For `L2` and the cosine, which follow from the distance of the two differences.
    Difference(QueryCodes),
    /// For the inner product: that of the query and the centre.
    Product(f64),
}

#[derive(Debug)]
pub(crate) struct Probe {
    vector_type: VectorType,
    vector: Vec<f64>,
    own: QueryCodes,
    /// For `KNN`, how much harder than by default it searches the cells.
    effort: Option<f64>,
}

impl Probe {
    pub fn exact(vector_type: VectorType, vector: Vec<f64>) -> Self {
        let own = QueryCodes::new(&vector, vector_type.metric);
        Self { vector_type, vector, own, effort: None }
    }

    /// Lets a search use the cells, if the field has them. A zero vector has no direction to go by.
    pub fn approximate(mut self, ef_runtime: Option<u64>) -> Self {
        let ef_runtime = ef_runtime.unwrap_or(0).max(DEFAULT_EF_RUNTIME);
        let has_direction = self.own.rounding.length > 0.0 || self.vector_type.metric == Metric::L2;
        self.effort = has_direction.then(|| (ef_runtime as f64 / DEFAULT_EF_RUNTIME as f64).sqrt());
        self
    }

    pub(super) fn effort(&self) -> Option<f64> {
        self.effort
    }

    pub(super) fn vector(&self) -> &[f64] {
        &self.vector
    }

    pub fn vector_type(&self) -> &VectorType {
        &self.vector_type
    }

    pub fn distance(&self, vector: &[f64]) -> f64 {
        self.vector_type.distance(&self.vector, vector)
    }

    /// A distance that the vector with these codes is certainly not below.
    #[inline(always)]
    pub(super) fn certain_bound<S: Simd>(&self, simd: S, codes: &[i8], stored: &Rounding) -> f64 {
        self.bound(self.own.greatest_product(simd, codes, stored), stored.length)
    }

    pub(super) fn centred(&self, centre: &[f64]) -> CentredProbe {
        match self.vector_type.metric {
            Metric::InnerProduct => CentredProbe::Product(dot(&self.vector, centre)),
            metric => {
                let difference = difference(&scaled(&self.vector, metric), centre);
                CentredProbe::Difference(QueryCodes::new(&difference, Metric::L2))
            }
        }
    }

    /// Like [`Probe::certain_bound`], for the codes of a difference from the centre.
    #[inline(always)]
    pub(super) fn centred_bound<S: Simd>(
        &self,
        simd: S,
        centred: &CentredProbe,
        codes: &[i8],
        stored: &Rounding,
    ) -> f64 {
        match centred {
            CentredProbe::Product(product) => {
                self.bound(product + self.own.greatest_product(simd, codes, stored), stored.length)
            }
            CentredProbe::Difference(own) => {
                let product = own.greatest_product(simd, codes, stored);
                let square = least_square(product, stored.coded_length, own.rounding.length);
                if self.vector_type.metric == Metric::Cosine { square / 2.0 - COSINE_SLACK } else { square }
            }
        }
    }

    /// The least distance of a vector of this length whose dot product is at most `product`.
    #[inline(always)]
    fn bound(&self, product: f64, length: f64) -> f64 {
        let own_length = self.own.rounding.length;
        match self.vector_type.metric {
            Metric::L2 => least_square(product, length, own_length),
            Metric::InnerProduct | Metric::Cosine => {
                let bound = 1.0 - product - SLACK * (1.0 + length * own_length);
                // Below the range of `f32`, the distance is rounded to minus infinity.
                if bound < f64::from(f32::MIN) { f64::NEG_INFINITY } else { bound }
            }
        }
    }
}

/// The least square of the distance of two vectors whose dot product is at most `product`.
#[inline(always)]
fn least_square(product: f64, length: f64, other_length: f64) -> f64 {
    let squares = length * length + other_length * other_length;
    squares - 2.0 * product - SLACK * squares - f64::from(f32::MIN_POSITIVE)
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
