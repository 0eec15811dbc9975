//! A fixed pseudo-random rotation, and the arithmetic of rotated points.
//!
//! The rotation spreads a vector evenly over its dimensions, so that their signs describe it
//! equally well for any data, such as vectors without negative elements.

use fearless_simd::{Level, dispatch};

/// The dimensions of a rotated point are a multiple of this.
pub(super) const PADDING: usize = 64;

const LANES: usize = 32;

/// Pads a point with zeros, and rotates it.
pub(super) fn rotated(mut point: Vec<f32>) -> Vec<f32> {
    point.resize(point.len().next_multiple_of(PADDING), 0.0);
    dispatch!(Level::new(), _ => rotate(&mut point));
    point
}

#[inline(always)]
fn rotate(point: &mut [f32]) {
    // The transform needs a power of two, so it alternates between the two ends of the point.
    let window = 1 << point.len().ilog2();
    let last_start = point.len() - window;
    let scale = 1.0 / (window as f32).sqrt();
    let mut random: u64 = 0x9e37_79b9_7f4a_7c15;
    for start in [0, last_start, 0, last_start] {
        let part = &mut point[start..start + window];
        for chunk in part.as_chunks_mut::<32>().0 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let signs = (random >> 32) as u32;
            for (bit, element) in chunk.iter_mut().enumerate() {
                *element *= f32::from_bits(scale.to_bits() | (signs >> bit) << 31);
            }
        }
        hadamard(part);
        // If the two windows hardly overlap, only this carries anything from one to the other.
        let (front, back) = point.split_at_mut((window + last_start) / 2);
        butterflies(front, back, std::f32::consts::FRAC_1_SQRT_2);
    }
}

#[inline(always)]
fn hadamard(elements: &mut [f32]) {
    for chunk in elements.as_chunks_mut::<8>().0 {
        for distance in [1, 2, 4] {
            let sign = |position: usize| if position & distance == 0 { 1.0 } else { -1.0 };
            *chunk = std::array::from_fn(|position| chunk[position ^ distance] + sign(position) * chunk[position]);
        }
    }
    for level in 3..elements.len().ilog2() {
        for chunk in elements.chunks_exact_mut(2 << level) {
            let (front, back) = chunk.split_at_mut(1 << level);
            butterflies(front, back, 1.0);
        }
    }
}

/// Replaces each pair of elements by its scaled sum and difference.
#[inline(always)]
fn butterflies(front: &mut [f32], back: &mut [f32], scale: f32) {
    for (a, b) in front.as_chunks_mut::<8>().0.iter_mut().zip(back.as_chunks_mut::<8>().0) {
        let sums = std::array::from_fn(|lane| (a[lane] + b[lane]) * scale);
        *b = std::array::from_fn(|lane| (a[lane] - b[lane]) * scale);
        *a = sums;
    }
}

/// The sum of `term` over two padded points.
pub(super) fn sum_pairs(left: &[f32], right: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    dispatch!(Level::new(), _ => sum_in_lanes(left, right, &term))
}

/// The order of the additions is fixed, so that every processor builds the same cells.
#[inline(always)]
fn sum_in_lanes(left: &[f32], right: &[f32], term: &impl Fn(f32, f32) -> f32) -> f32 {
    let mut sums = [0.0; LANES];
    for (a, b) in left.as_chunks::<LANES>().0.iter().zip(right.as_chunks::<LANES>().0) {
        for lane in 0..LANES {
            sums[lane] += term(a[lane], b[lane]);
        }
    }
    let eight: [f32; 8] =
        std::array::from_fn(|lane| (sums[lane] + sums[lane + 8]) + (sums[lane + 16] + sums[lane + 24]));
    eight.iter().sum()
}

pub(super) fn dot(left: &[f32], right: &[f32]) -> f32 {
    sum_pairs(left, right, |a, b| a * b)
}

pub(super) fn squared_distance(left: &[f32], right: &[f32]) -> f32 {
    sum_pairs(left, right, |a, b| (a - b) * (a - b))
}

pub(super) fn add_to(sum: &mut [f32], point: &[f32], factor: f32) {
    sum.iter_mut().zip(point).for_each(|(sum, element)| *sum += factor * element);
}
