//! Points and circles on the earth.

use crate::arguments::{lookup, parse_float};
use crate::error::{Error, Result};

/// The radius that Redis's `GEO` commands use, in metres.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
const UNITS: &[(&str, f64)] = &[("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];

/// In degrees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

impl Point {
    pub fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (longitude.abs() <= 180.0 && latitude.abs() <= 90.0).then_some(Self { longitude, latitude })
    }

    /// Reads a longitude and a latitude, with a comma or a space between them.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = text.trim_ascii();
        let comma = text.iter().position(|byte| *byte == b',');
        let middle = comma.or_else(|| text.iter().position(|byte| *byte == b' '))?;
        Self::new(parse_float(&text[..middle])?, parse_float(&text[middle + 1..])?)
    }

    /// The great-circle distance in metres, by the haversine formula.
    pub fn distance(self, other: Self) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let narrowing = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum = haversine(self.latitude - other.latitude) + narrowing * haversine(self.longitude - other.longitude);
        2.0 * EARTH_RADIUS * sum.sqrt().min(1.0).asin()
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Circle {
    center: Point,
    /// In metres.
    radius: f64,
}

impl Circle {
    pub fn parse([longitude, latitude, radius, unit]: [&[u8]; 4]) -> Result<Self> {
        let center = parse_float(longitude).zip(parse_float(latitude)).and_then(|(x, y)| Point::new(x, y));
        let center = center.ok_or_else(|| Error::invalid("Invalid GeoFilter lat/lon"))?;
        let radius = parse_float(radius).filter(|radius| *radius >= 0.0);
        let radius = radius.ok_or_else(|| Error::invalid("Invalid GeoFilter radius"))?;
        let unit = lookup(UNITS, unit).ok_or_else(|| Error::invalid("Invalid GeoFilter unit"))?;
        Ok(Self { center, radius: radius * unit })
    }

    pub fn contains(&self, point: Point) -> bool {
        self.center.distance(point) <= self.radius
    }

    /// Two latitudes that the whole circle lies strictly between.
    pub fn latitudes(&self) -> [f64; 2] {
        let reach = (self.radius / EARTH_RADIUS).to_degrees() + 1e-6;
        [self.center.latitude - reach, self.center.latitude + reach]
    }
}
