//! Positions on a spherical Earth. A geo index is a sorted set whose scores are the geohashes of its members.
//!
//! Distances are in meters and angles in degrees. The constants and the order of floating-point operations are chosen so
//! that scores and distances equal Valkey's to the last digit.

mod grid;
mod shape;

#[cfg(test)]
mod tests;

pub use shape::Shape;

const EARTH_RADIUS: f64 = 6_372_797.560_856;
const MAX_LONGITUDE: f64 = 180.0;
/// The edge of the Web Mercator projection.
const MAX_LATITUDE: f64 = 85.051_128_78;

/// A position.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Point {
    /// Degrees east.
    pub longitude: f64,
    /// Degrees north.
    pub latitude: f64,
}

impl Point {
    /// Whether the position can be stored.
    pub fn is_valid(self) -> bool {
        self.longitude.abs() <= MAX_LONGITUDE && self.latitude.abs() <= MAX_LATITUDE
    }

    /// The great-circle distance, by the haversine formula.
    pub fn distance(self, other: Self) -> f64 {
        let east = half_sine(self.longitude, other.longitude);
        if east.abs() <= 1e-15 {
            return self.meridian_distance(other);
        }
        let north = half_sine(self.latitude, other.latitude);
        let cosines = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let haversine = north * north + cosines * east * east;
        2.0 * EARTH_RADIUS * haversine.min(1.0).sqrt().asin()
    }

    /// The distance between the two latitudes.
    fn meridian_distance(self, other: Self) -> f64 {
        EARTH_RADIUS * (other.latitude.to_radians() - self.latitude.to_radians()).abs()
    }
}

/// The sine of half the difference between two angles.
fn half_sine(from: f64, to: f64) -> f64 {
    ((to.to_radians() - from.to_radians()) / 2.0).sin()
}
