//! Nearest neighbours without a graph.
//!
//! The index keeps a byte for each dimension, and the length of the rounding error. Together they
//! give a lower bound of a vector's distance from the query. Only a vector whose bound is close
//! enough is read from the keyspace and measured, so the result is exact.
//!
//! Vectors that are nearly the same would have the same bytes. So a block has a *centre*, and keeps
//! the bytes of the difference from it for the vectors close by. The centre depends on the order of
//! the writes, but only decides how many vectors are read, not the result.
//!
//! An `HNSW` field also has [`Cells`], with one bit for each dimension. They choose the vectors whose
//! bytes are worth a look, and may miss some. Which ones depends on the order of the writes.

mod cells;
mod column;
mod probe;

pub use cells::CellSizes;
pub(crate) use cells::{CellScan, Cells, Columns, Hit};
pub(crate) use column::{Column, near_rows};
pub(crate) use probe::Probe;

use half::{bf16, f16};

use crate::document::FieldValue;
use crate::error::{Error, Result};

/// Elements beyond this size are refused, and those below its inverse count as zero. Then no
/// product of two squared lengths overflows or underflows. Only `FLOAT64` has such elements.
const MAX_ELEMENT: f64 = 1e70;
/// With fewer dimensions, the signs exclude too little to pay for themselves.
const MIN_CELL_DIMENSIONS: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    Flat,
    Hnsw,
    /// Searched like `Hnsw`.
    Vamana,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Element {
    Float16,
    BFloat16,
    Float32,
    Float64,
    Int8,
    Uint8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine. A zero vector has the distance 1 from all vectors.
    Cosine,
}

pub(crate) const ALGORITHMS: &[(&str, Algorithm)] =
    &[("FLAT", Algorithm::Flat), ("HNSW", Algorithm::Hnsw), ("SVS-VAMANA", Algorithm::Vamana)];
pub(crate) const METRICS: &[(&str, Metric)] =
    &[("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];
pub(crate) const ELEMENTS: &[(&str, Element)] = &[
    ("FLOAT16", Element::Float16),
    ("BFLOAT16", Element::BFloat16),
    ("FLOAT32", Element::Float32),
    ("FLOAT64", Element::Float64),
    ("INT8", Element::Int8),
    ("UINT8", Element::Uint8),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VectorType {
    pub algorithm: Algorithm,
    pub element: Element,
    pub dimensions: usize,
    pub metric: Metric,
}

impl VectorType {
    pub fn blob_bytes(&self) -> usize {
        self.dimensions
            * match self.element {
                Element::Int8 | Element::Uint8 => 1,
                Element::Float16 | Element::BFloat16 => 2,
                Element::Float32 => 4,
                Element::Float64 => 8,
            }
    }

    /// Reads little-endian elements.
    pub fn decode_blob(&self, blob: &[u8]) -> Result<Vec<f64>> {
        fn each<const N: usize>(blob: &[u8], decode: impl Fn([u8; N]) -> f64) -> Vec<f64> {
            blob.as_chunks().0.iter().map(|bytes| decode(*bytes)).collect()
        }
        let expected = self.blob_bytes();
        if blob.len() != expected {
            let size = blob.len();
            return Err(Error::invalid(format!(
                "Could not add vector with blob size {size} (expected size {expected})"
            )));
        }
        checked(match self.element {
            Element::Float16 => each(blob, |bytes| f16::from_le_bytes(bytes).into()),
            Element::BFloat16 => each(blob, |bytes| bf16::from_le_bytes(bytes).into()),
            Element::Float32 => each(blob, |bytes| f32::from_le_bytes(bytes).into()),
            Element::Float64 => each(blob, f64::from_le_bytes),
            Element::Int8 => each(blob, |bytes| i8::from_le_bytes(bytes).into()),
            Element::Uint8 => each(blob, |[byte]| byte.into()),
        })
    }

    /// Rounds JSON numbers to the element type, so that they equal a query's blob of the same
    /// numbers.
    pub fn decode_numbers(&self, items: &[FieldValue<'_>]) -> Result<Vec<f64>> {
        if items.len() != self.dimensions {
            return Err(Error::invalid(format!(
                "Invalid vector length. Expected {}, got {}",
                self.dimensions,
                items.len()
            )));
        }
        let round = |item: &FieldValue<'_>| match (item, self.element) {
            (FieldValue::Number(number), Element::Float16) => nearest_float16(*number),
            (FieldValue::Number(number), Element::BFloat16) => bf16::from_f64(with_sticky_bit(*number)).into(),
            (FieldValue::Number(number), Element::Float32) => f64::from(*number as f32),
            (FieldValue::Number(number), Element::Float64) => *number,
            (FieldValue::Number(number), Element::Int8) if f64::from(*number as i8) == *number => *number,
            (FieldValue::Number(number), Element::Uint8) if f64::from(*number as u8) == *number => *number,
            _ => f64::NAN,
        };
        checked(items.iter().map(round).collect())
    }

    /// The exact distance, in the precision that Redis replies with.
    fn distance(&self, left: &[f64], right: &[f64]) -> f64 {
        let distance = match self.metric {
            Metric::L2 => sum_pairs(left, right, |a, b| (a - b) * (a - b)),
            Metric::InnerProduct => 1.0 - dot(left, right),
            Metric::Cosine => {
                let lengths = (dot(left, left) * dot(right, right)).sqrt();
                if lengths == 0.0 { 1.0 } else { (1.0 - dot(left, right) / lengths).clamp(0.0, 2.0) }
            }
        };
        if self.element == Element::Float64 { distance } else { f64::from(distance as f32) }
    }

    pub fn has_cells(&self) -> bool {
        self.algorithm != Algorithm::Flat && self.dimensions >= MIN_CELL_DIMENSIONS
    }
}

fn checked(mut vector: Vec<f64>) -> Result<Vec<f64>> {
    let mut is_valid = true;
    for element in &mut vector {
        is_valid &= element.abs() <= MAX_ELEMENT;
        *element = if element.abs() < 1.0 / MAX_ELEMENT { 0.0 } else { *element };
    }
    if is_valid {
        Ok(vector)
    } else {
        Err(Error::invalid("Invalid vector element: not a number in the range of its type"))
    }
}

/// `f16::from_f64` would round differently on different processors.
fn nearest_float16(number: f64) -> f64 {
    f16::from_f64_const(with_sticky_bit(number)).into()
}

/// `half` ignores the low 32 bits of a number, and would take one just above a tie for the tie. This
/// sets the next bit if any of them is set.
fn with_sticky_bit(number: f64) -> f64 {
    let bits = number.to_bits();
    f64::from_bits(bits | u64::from(bits as u32 != 0) << 32)
}

/// Sums in eight lanes, which the compiler vectorizes. The order is fixed, so that every processor
/// computes the same distance.
fn sum_pairs(left: &[f64], right: &[f64], term: impl Fn(f64, f64) -> f64) -> f64 {
    let (left_chunks, left_rest) = left.as_chunks::<8>();
    let (right_chunks, right_rest) = right.as_chunks::<8>();
    let mut sums = [0.0; 8];
    for (a, b) in left_chunks.iter().zip(right_chunks) {
        for lane in 0..8 {
            sums[lane] += term(a[lane], b[lane]);
        }
    }
    left_rest.iter().zip(right_rest).map(|(a, b)| term(*a, *b)).chain(sums).sum()
}

fn dot(left: &[f64], right: &[f64]) -> f64 {
    sum_pairs(left, right, |a, b| a * b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_numbers_round_to_the_nearest_half_precision_number() {
        for bits in 0..0x7bff {
            let low = f64::from(f16::from_bits(bits));
            let high = f64::from(f16::from_bits(bits + 1));
            assert_eq!(nearest_float16(low + 0.4 * (high - low)), low);
            assert_eq!(nearest_float16(low.midpoint(high)), if bits % 2 == 0 { low } else { high });
            assert_eq!(nearest_float16(low.midpoint(high).next_up()), high);
        }
    }
}
