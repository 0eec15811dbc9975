//! The areas that can be searched: which points lie in them, and which scores those points can have.

use std::f64::consts::{FRAC_PI_2, PI};
use std::ops::Range;

use super::{EARTH_RADIUS, MAX_LATITUDE, MAX_LONGITUDE, Point, grid};

/// Degrees added around a bounding rectangle, to absorb rounding errors.
const MARGIN: f64 = 1e-9;

/// An area around a center. Lengths are not negative, and may be infinite.
#[derive(Clone, Debug)]
pub enum Shape {
    /// The points within a distance of the center.
    Circle {
        /// That distance.
        radius: f64,
    },
    /// The points within half the height of the center's latitude, and within half the width of its meridian at their own latitude.
    Box {
        /// The extent from west to east.
        width: f64,
        /// The extent from south to north.
        height: f64,
    },
    /// The inside of a polygon by the even-odd rule. Its edges are straight lines in longitude and latitude.
    Polygon(Vec<Point>),
}

impl Shape {
    /// The center that the shape itself defines: for a polygon, the mean direction of its vertices from the Earth's center.
    pub fn own_center(&self) -> Option<Point> {
        let Self::Polygon(vertices) = self else { return None };
        let [x, y, z] = vertices.iter().fold([0.0; 3], |[x, y, z], vertex| {
            let (longitude, latitude) = (vertex.longitude.to_radians(), vertex.latitude.to_radians());
            [x + latitude.cos() * longitude.cos(), y + latitude.cos() * longitude.sin(), z + latitude.sin()]
        });
        // `to_degrees` multiplies, which rounds differently.
        let degrees = |radians: f64| radians / (PI / 180.0);
        Some(Point { longitude: degrees(y.atan2(x)), latitude: degrees(z.atan2((x * x + y * y).sqrt())) })
    }

    /// The distance of a point from the center, if the point lies in the shape.
    pub fn distance_if_inside(&self, center: Point, point: Point) -> Option<f64> {
        let is_inside = match self {
            Self::Circle { radius } => return Some(center.distance(point)).filter(|distance| distance <= radius),
            Self::Box { width, height } => {
                center.meridian_distance(point) <= height / 2.0
                    && point.distance(Point { longitude: center.longitude, ..point }) <= width / 2.0
            }
            Self::Polygon(vertices) => encloses(vertices, point),
        };
        is_inside.then(|| center.distance(point))
    }

    /// Ascending, disjoint intervals that contain the score of every point in the shape.
    pub fn covering_scores(&self, center: Point) -> Vec<Range<u64>> {
        let (south_west, north_east) = self.corners(center);
        let mut intervals = Vec::new();
        // What extends beyond the 180th meridian continues at the opposite edge of the map.
        for turn in [-360.0, 0.0, 360.0] {
            let (west, east) = (south_west.longitude + turn - MARGIN, north_east.longitude + turn + MARGIN);
            if west <= MAX_LONGITUDE && east >= -MAX_LONGITUDE {
                let south_west = Point { longitude: west, latitude: south_west.latitude - MARGIN };
                let north_east = Point { longitude: east, latitude: north_east.latitude + MARGIN };
                intervals.extend(grid::cover(south_west, north_east));
            }
        }
        merged(intervals)
    }

    /// The south-western and north-eastern corners of a bounding rectangle, which may extend beyond the map.
    fn corners(&self, center: Point) -> (Point, Point) {
        let degrees = |meters: f64| (meters / EARTH_RADIUS).to_degrees();
        let (half_width, half_height) = match *self {
            Self::Circle { radius } => (longitude_reach(radius, center.latitude), degrees(radius)),
            Self::Box { width, height } => {
                let farthest_latitude = (center.latitude.abs() + degrees(height / 2.0)).min(MAX_LATITUDE);
                (2.0 * longitude_reach(width / 4.0, farthest_latitude), degrees(height / 2.0))
            }
            Self::Polygon(ref vertices) => return (extreme(vertices, f64::min), extreme(vertices, f64::max)),
        };
        let corner = |sign: f64| Point {
            longitude: center.longitude + sign * half_width.min(MAX_LONGITUDE),
            latitude: center.latitude + sign * half_height,
        };
        (corner(-1.0), corner(1.0))
    }
}

/// How many degrees of longitude a circle at this latitude reaches to either side. All of them if it comes close to a pole.
fn longitude_reach(radius: f64, latitude: f64) -> f64 {
    let sine = (radius / EARTH_RADIUS).min(FRAC_PI_2).sin() / latitude.to_radians().cos();
    if sine < 0.999 { sine.asin().to_degrees() } else { MAX_LONGITUDE }
}

fn extreme(vertices: &[Point], pick: fn(f64, f64) -> f64) -> Point {
    let combine = |a: Point, b: Point| Point {
        longitude: pick(a.longitude, b.longitude),
        latitude: pick(a.latitude, b.latitude),
    };
    vertices.iter().copied().reduce(combine).unwrap_or_default()
}

/// Whether a line due east from the point crosses an odd number of edges.
fn encloses(vertices: &[Point], point: Point) -> bool {
    let is_crossed = |&(from, to): &(&Point, &Point)| {
        let (run, rise) = (to.longitude - from.longitude, to.latitude - from.latitude);
        (from.latitude > point.latitude) != (to.latitude > point.latitude)
            && point.longitude < from.longitude + run * (point.latitude - from.latitude) / rise
    };
    let predecessors = vertices.last().into_iter().chain(vertices);
    vertices.iter().zip(predecessors).filter(is_crossed).count() % 2 == 1
}

/// Sorts intervals and joins those that touch or overlap.
fn merged(mut intervals: Vec<Range<u64>>) -> Vec<Range<u64>> {
    intervals.sort_unstable_by_key(|interval| interval.start);
    intervals.dedup_by(|next, kept| {
        let touches = next.start <= kept.end;
        if touches {
            kept.end = kept.end.max(next.end);
        }
        touches
    });
    intervals
}
