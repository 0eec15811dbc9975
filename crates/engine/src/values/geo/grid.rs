//! The geohash grid: 2^26 columns by 2^26 rows, numbered along a Z-order curve.
//!
//! A hash interleaves the bits of a column and a row. An aligned square of cells therefore has consecutive hashes, which is
//! one interval of scores. The eastern and northern edges of the map form one more column and row.

use std::ops::{Range, RangeInclusive};

use super::{MAX_LATITUDE, MAX_LONGITUDE, Point};

const BITS_PER_AXIS: u32 = 26;
const CELLS_PER_AXIS: f64 = (1u32 << BITS_PER_AXIS) as f64;
/// More squares fit an area more tightly, and each costs two lookups.
const MAX_SQUARES: usize = 16;
const BASE32: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// Divides the angles between `-limit` and `limit` into cells.
#[derive(Clone, Copy)]
struct Axis {
    limit: f64,
}

const COLUMNS: Axis = Axis { limit: MAX_LONGITUDE };
const ROWS: Axis = Axis { limit: MAX_LATITUDE };
/// The rows of a standard geohash, which reach the poles.
const STANDARD_ROWS: Axis = Axis { limit: 90.0 };

impl Axis {
    fn cell(self, angle: f64) -> u32 {
        ((angle.clamp(-self.limit, self.limit) + self.limit) / (2.0 * self.limit) * CELLS_PER_AXIS) as u32
    }

    fn center(self, cell: u32) -> f64 {
        let edge = |cell: f64| cell / CELLS_PER_AXIS * (2.0 * self.limit) - self.limit;
        ((edge(cell.into()) + edge(f64::from(cell) + 1.0)) / 2.0).clamp(-self.limit, self.limit)
    }
}

impl Point {
    /// The score that stores a valid position.
    pub fn to_score(self) -> f64 {
        interleave(COLUMNS.cell(self.longitude), ROWS.cell(self.latitude)) as f64
    }

    /// The center of the cell that a score names. Any score yields a valid position.
    pub fn from_score(score: f64) -> Self {
        let hash = score as u64;
        Self { longitude: COLUMNS.center(even_bits(hash >> 1)), latitude: ROWS.center(even_bits(hash)) }
    }

    /// The standard geohash in base 32: ten digits, padded with a zero.
    pub fn to_geohash(self) -> [u8; 11] {
        let hash = interleave(COLUMNS.cell(self.longitude), STANDARD_ROWS.cell(self.latitude));
        let mut digits = [b'0'; 11];
        for (digit, position) in digits.iter_mut().zip(1..=10) {
            *digit = BASE32[(hash >> (2 * BITS_PER_AXIS - 5 * position)) as usize % 32];
        }
        digits
    }
}

/// The hashes of a few equal squares that together cover the rectangle between two corners.
pub(super) fn cover(south_west: Point, north_east: Point) -> impl Iterator<Item = Range<u64>> {
    let (west, east) = (COLUMNS.cell(south_west.longitude), COLUMNS.cell(north_east.longitude));
    let (south, north) = (ROWS.cell(south_west.latitude), ROWS.cell(north_east.latitude));
    // A square of level `n` is 2^n cells wide.
    let squares =
        |level: u32| -> [RangeInclusive<u32>; 2] { [west >> level..=east >> level, south >> level..=north >> level] };
    let is_few = |&level: &u32| squares(level).map(Iterator::count).into_iter().product::<usize>() <= MAX_SQUARES;
    let level = (0..BITS_PER_AXIS).find(is_few).unwrap_or(BITS_PER_AXIS);
    let [columns, rows] = squares(level);
    let hashes = columns.flat_map(move |column| rows.clone().map(move |row| interleave(column, row)));
    hashes.map(move |hash| hash << (2 * level)..(hash + 1) << (2 * level))
}

/// Mask `n` selects every other group of 2^n bits.
const GROUP_MASKS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

fn interleave(column: u32, row: u32) -> u64 {
    let spread = |bits: u32| (0..5).rev().fold(u64::from(bits), |bits, n| (bits | bits << (1 << n)) & GROUP_MASKS[n]);
    spread(column) << 1 | spread(row)
}

fn even_bits(hash: u64) -> u32 {
    (0..5).fold(hash & GROUP_MASKS[0], |bits, n| (bits | bits >> (1 << n)) & GROUP_MASKS[n + 1]) as u32
}
