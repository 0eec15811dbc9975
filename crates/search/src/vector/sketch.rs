//! One bit for each dimension: the signs of a vector after a fixed pseudo-random rotation.
//!
//! Two such bits differ with a probability of the vectors' angle divided by π. The rotation makes
//! that hold for any data, such as vectors without negative elements.

use std::f64::consts::PI;

use super::dot;

fn sketch_words(dimensions: usize) -> usize {
    dimensions.div_ceil(64)
}

pub(super) fn sketch(vector: &[f64]) -> Vec<u64> {
    let length = dot(vector, vector).sqrt().max(f64::MIN_POSITIVE);
    let mut rotated: Vec<f32> = vector.iter().map(|element| (element / length) as f32).collect();
    rotated.resize(64 * sketch_words(vector.len()), 0.0);

    // The transform needs a power of two, so it alternates between the two ends of the vector.
    let window = 1 << rotated.len().ilog2();
    let last_start = rotated.len() - window;
    let scale = 1.0 / (window as f32).sqrt();
    let mut random: u64 = 0x9e37_79b9_7f4a_7c15;
    for start in [0, last_start, 0, last_start] {
        let part = &mut rotated[start..start + window];
        for chunk in part.chunks_mut(32) {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let signs = (random >> 32) as u32;
            for (bit, element) in chunk.iter_mut().enumerate() {
                *element *= if signs >> bit & 1 == 0 { scale } else { -scale };
            }
        }
        hadamard(part);
        // If the two windows hardly overlap, only this carries anything from one to the other.
        let (front, back) = rotated.split_at_mut((window + last_start) / 2);
        butterflies(front, back, std::f32::consts::FRAC_1_SQRT_2);
    }
    let signs = |chunk: &[f32]| chunk.iter().fold(0, |word, element| word << 1 | u64::from(*element > 0.0));
    rotated.chunks(64).map(signs).collect()
}

fn hadamard(elements: &mut [f32]) {
    for level in 0..elements.len().ilog2() {
        for chunk in elements.chunks_exact_mut(2 << level) {
            let (front, back) = chunk.split_at_mut(1 << level);
            butterflies(front, back, 1.0);
        }
    }
}

/// Replaces each pair of elements by its scaled sum and difference.
fn butterflies(front: &mut [f32], back: &mut [f32], scale: f32) {
    for (a, b) in front.iter_mut().zip(back) {
        let sum = *a + *b;
        *b = (*a - *b) * scale;
        *a = sum * scale;
    }
}

/// For each number of differing bits, the cosine that the vectors are unlikely to exceed. A greater
/// `EF_RUNTIME` allows for more standard deviations of that number.
pub(super) fn likely_cosines(dimensions: usize, ef_runtime: u64) -> Vec<f64> {
    let bits = 64 * sketch_words(dimensions);
    let deviations = 1.0 + 0.2 * f64::from(ef_runtime.max(8).ilog2());
    let cosine = |differing: usize| {
        let share = differing as f64 / bits as f64;
        let deviation = (share * (1.0 - share) / bits as f64).sqrt();
        (PI * (share - deviations * deviation).max(0.0)).cos()
    };
    (0..=bits).map(cosine).collect()
}

#[inline(always)]
pub(super) fn differing_bits(left: &[u64], right: &[u64]) -> usize {
    // Pairs of words keep the compiler from a vectorized loop, which is slower on so few.
    let mut count = 0;
    let mut left = left;
    let mut right = right;
    while let ([a, b, left_rest @ ..], [c, d, right_rest @ ..]) = (left, right) {
        count += (a ^ c).count_ones() + (b ^ d).count_ones();
        left = left_rest;
        right = right_rest;
    }
    if let ([a], [c]) = (left, right) {
        count += (a ^ c).count_ones();
    }
    count as usize
}
