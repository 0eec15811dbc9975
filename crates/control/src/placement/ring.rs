//! The consistent hash ring. It gives each range an order of drones that changes little when drones join or leave.
//!
//! Each drone has many points on the ring, in proportion to its weight. With a single point, all ranges of a failed drone would go to
//! its successor. The `hashring` crate only finds a range's starting point. The walk from there is implemented here, because the
//! crate's replica list repeats drones and copies the ring on every call.

use hashring::HashRing;

use super::Drone;

/// The number of points (virtual nodes) on the hash ring for a drone of average weight.
const POINTS: u64 = 64;

/// The most points that one drone has on the hash ring, so that a drone with a huge weight does not make the ring slow.
const MAX_POINTS: u64 = 16 * POINTS;

/// A point on the ring. Only the node id and the point's number are hashed, so its position does not depend on the other drones.
#[derive(Clone, Copy)]
struct Point {
    id: u64,
    number: u32,
    drone: u32,
}

impl std::hash::Hash for Point {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.id, self.number).hash(state);
    }
}

pub(super) struct Ring {
    ring: HashRing<Point>,
    /// The index of the drone that owns each point, in ring order.
    walk: Vec<u32>,
    /// For each drone and point number, the point's index in `walk`.
    indices: Vec<Vec<u32>>,
}

impl Ring {
    pub fn new(drones: &[Drone]) -> Self {
        let total: u64 = drones.iter().map(|drone| u64::from(drone.weight.max(1))).sum();
        let average = (total / drones.len() as u64).max(1);
        let mut points = Vec::new();
        for (index, drone) in drones.iter().enumerate() {
            let count = (POINTS * u64::from(drone.weight) / average).clamp(1, MAX_POINTS) as u32;
            points.extend((0..count).map(|number| Point { id: drone.node.0, number, drone: index as u32 }));
        }
        let mut ring = HashRing::new();
        ring.batch_add(points);
        let mut indices = vec![Vec::new(); drones.len()];
        let mut walk = Vec::with_capacity(ring.len());
        for (index, point) in ring.clone().into_iter().enumerate() {
            let numbers: &mut Vec<u32> = &mut indices[point.drone as usize];
            numbers.resize(numbers.len().max(point.number as usize + 1), 0);
            numbers[point.number as usize] = index as u32;
            walk.push(point.drone);
        }
        Self { ring, walk, indices }
    }

    /// The drones in order of preference for a range. A drone may appear more than once; callers take the first suitable one.
    pub fn walk(&self, range: usize) -> impl Iterator<Item = usize> {
        let entry = self.ring.get(&(range as u64)).expect("a ring of at least one drone");
        let start = self.indices[entry.drone as usize][entry.number as usize] as usize;
        self.walk[start..].iter().chain(&self.walk[..start]).map(|drone| *drone as usize)
    }
}
