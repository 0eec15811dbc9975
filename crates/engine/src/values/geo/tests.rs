//! The geometry against known values, and the covering of shapes against a test of every point.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn point(longitude: f64, latitude: f64) -> Point {
    Point { longitude, latitude }
}

fn stored(point: Point) -> Point {
    Point::from_score(point.to_score())
}

#[test]
fn scores_geohashes_and_distances_equal_those_of_valkey() {
    let (palermo, catania) = (point(13.361389, 38.115556), point(15.087269, 37.502669));
    assert_eq!(palermo.to_score(), 3479099956230698.0);
    assert_eq!(point(MAX_LONGITUDE, MAX_LATITUDE).to_score(), 13510798882111488.0);
    assert_eq!(&stored(palermo).to_geohash(), b"sqc8b49rny0");
    assert_eq!(format!("{:.4}", stored(palermo).distance(stored(catania))), "166274.1516");
}

#[test]
fn a_small_circle_covers_a_small_part_of_the_map() {
    for center in [point(13.4, 52.5), point(0.0, 0.0), point(180.0, -17.0)] {
        let intervals = Shape::Circle { radius: 1000.0 }.covering_scores(center);
        let cells: u64 = intervals.iter().map(|interval| interval.end - interval.start).sum();
        // A cell measures 0.6 m by 0.28 m at the equator.
        let square_kilometers = cells as f64 * 0.17e-6 * center.latitude.to_radians().cos();
        assert!((3.0..16.0).contains(&square_kilometers), "{square_kilometers} around {center:?}");
    }
}

fn any_point() -> impl Strategy<Value = Point> {
    let angle =
        |limit: f64| prop_oneof![6 => -limit..limit, 1 => limit - 0.01..limit, 1 => Just(limit), 1 => Just(-limit)];
    (angle(MAX_LONGITUDE), angle(MAX_LATITUDE)).prop_map(|(longitude, latitude)| point(longitude, latitude))
}

/// A point whose distance from `center` is anywhere between centimeters and half the globe.
fn near(center: Point, toward: Point, scale: i32) -> Point {
    let longitude = (center.longitude + toward.longitude / 2f64.powi(scale) + 540.0) % 360.0 - 180.0;
    stored(point(longitude, center.latitude + toward.latitude / 2f64.powi(scale)))
}

fn is_covered(shape: &Shape, center: Point, point: Point) -> bool {
    let intervals = shape.covering_scores(center);
    assert!(intervals.windows(2).all(|pair| pair[0].end < pair[1].start), "{intervals:?}");
    intervals.iter().any(|interval| interval.contains(&(point.to_score() as u64)))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_stored_position_is_within_a_meter(position in any_point()) {
        prop_assert!(position.distance(stored(position)) < 1.0);
    }

    #[test]
    fn any_score_names_a_valid_position(score in prop::num::f64::ANY) {
        prop_assert!(Point::from_score(score).is_valid());
    }

    #[test]
    fn a_point_on_the_edge_of_a_circle_or_box_is_covered(center in any_point(), toward in any_point(), scale in 0..28) {
        let target = near(center, toward, scale);
        let width = 2.0 * target.distance(point(center.longitude, target.latitude));
        let height = 2.0 * center.meridian_distance(target);
        let radii = [center.distance(target), f64::INFINITY].map(|radius| Shape::Circle { radius });
        for shape in radii.into_iter().chain([Shape::Box { width, height }]) {
            prop_assert!(shape.distance_if_inside(center, target).is_some());
            prop_assert!(is_covered(&shape, center, target), "{shape:?} misses {target:?}");
        }
    }

    #[test]
    fn a_point_in_a_polygon_is_covered(vertices in vec(any_point(), 3..8), target in any_point()) {
        let (shape, target) = (Shape::Polygon(vertices), stored(target));
        let center = shape.own_center().expect("a polygon has a center");
        prop_assert!(shape.distance_if_inside(center, target).is_none() || is_covered(&shape, center, target));
    }
}
