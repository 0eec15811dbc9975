//! Reads the ranges of a lost mesh from its PostgreSQL archive.

use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use keyval_engine::keyspace::Keyspace;
use keyval_storage::archive::{ArchiveError, Database, StoredMesh};
use keyval_types::{MeshId, RangeId, time_text};

use super::Failure;
use super::folder::Sum;
use super::ranges::MAX_UNSHARDED;
use keyval_engine::intents;

/// How often a range is read again after a database error, and the pause before each attempt.
const MAX_RETRIES: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// An error lists this many incomplete ranges and counts the rest.
const MAX_LISTED: usize = 20;

/// The fewest sharded ranges that a mesh can have.
const MIN_RANGES: usize = 16;

pub struct LostMesh {
    database: Database,
    mesh: StoredMesh,
    sharded_ranges: usize,
    foreign: intents::ForeignShares,
    /// One line for each range that could not be read in its newest state.
    losses: Vec<String>,
}

impl LostMesh {
    /// Opens the mesh whose id starts with `wanted`, or else the only one with keys. It is never `destination`.
    pub fn open(url: &str, wanted: Option<&str>, destination: MeshId) -> Result<Self, Failure> {
        let database = Database::new(url).map_err(|why| Failure::Input(format!("the URL cannot be used: {why}")))?;
        let mut meshes = database.meshes().map_err(|error| Failure::Input(error.to_string()))?;
        meshes.retain(|mesh| mesh.id != destination);
        let mesh = choose(&meshes, wanted, database.place()).map_err(Failure::Input)?;
        let mut lost = Self { database, mesh, sharded_ranges: 0, foreign: Default::default(), losses: Vec::new() };
        lost.sharded_ranges = lost.count_sharded_ranges()?;
        for range in (0..lost.mesh.ranges as u16).map(RangeId) {
            let keyspace = lost.read_records(range)?;
            lost.foreign.add(range, &keyspace);
        }
        lost.losses.clear();
        Ok(lost)
    }

    /// Infers how many ranges share the slots, which the archive does not record. Among several candidates, the slots of the keys
    /// decide.
    fn count_sharded_ranges(&mut self) -> Result<usize, Failure> {
        let mut candidates = sharded_candidates(self.mesh.ranges);
        let smallest = candidates.pop().expect("there is a candidate");
        for candidate in candidates {
            if self.is_sharded_over(candidate)? {
                return Ok(candidate);
            }
        }
        Ok(smallest)
    }

    /// Whether every key of the first `ranges` ranges is where its slot would be if the slots were divided among them.
    fn is_sharded_over(&mut self, ranges: usize) -> Result<bool, Failure> {
        for range in (0..self.mesh.ranges.min(ranges) as u16).map(RangeId) {
            if self.read_records(range)?.keys().any(|entry| RangeId::of_key(entry.key(), ranges) != range) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub fn ranges(&self) -> usize {
        self.mesh.ranges.max(self.sharded_ranges)
    }

    pub fn sharded_ranges(&self) -> usize {
        self.sharded_ranges
    }

    /// Reads a range, and applies its share of the cross-range transactions that had committed but were not applied yet.
    pub fn read(&mut self, range: RangeId) -> Result<Keyspace, Failure> {
        let mut keyspace = self.read_records(range)?;
        let known_losses = self.losses.len();
        let foreign = std::mem::take(&mut self.foreign);
        let resolution = intents::resolve((range, &mut keyspace), &foreign, |other| self.read_records(other).ok());
        self.foreign = foreign;
        // Resolving read other ranges for their commit decisions. Drop the losses noted for those: each is listed when it is
        // restored itself.
        self.losses.truncate(known_losses);
        if resolution.undecidable > 0 {
            let count = resolution.undecidable;
            self.losses.push(format!("range {range} may lack {count} transactions, whose decisions could not be read"));
        }
        Ok(keyspace)
    }

    /// Reads a range as it is stored. One without an intact copy is noted in `losses` and returned empty, so that the others are
    /// still restored.
    fn read_records(&mut self, range: RangeId) -> Result<Keyspace, Failure> {
        let mut retries = 0;
        let loss = loop {
            let mut keyspace = Keyspace::new();
            let mut apply = |changes: Vec<_>| changes.iter().for_each(|change| keyspace.apply(change));
            match self.database.read(self.mesh.id, range, &mut apply) {
                Ok(loaded) => {
                    let older = |what| format!("range {range} was restored from an older copy; in the newest, {what}");
                    self.losses.extend(loaded.skipped.map(older));
                    return Ok(keyspace);
                }
                Err(ArchiveError::Missing(_)) => break "it has no complete copy".to_owned(),
                Err(ArchiveError::Damaged { what, .. }) => break what,
                Err(_) if retries < MAX_RETRIES => retries += 1,
                Err(error) => return Err(Failure::Input(format!("{error}; run the command again with --over"))),
            }
            thread::sleep(RETRY_DELAY); // deliberate delay: before a retry
        };
        self.losses.push(format!("range {range} was not restored: {loss}"));
        Ok(Keyspace::new())
    }

    /// Reads a range that is not restored, and so cannot be among the losses.
    pub fn peek(&mut self, range: RangeId) -> Result<Keyspace, Failure> {
        let known_losses = self.losses.len();
        let keyspace = self.read_records(range);
        self.losses.truncate(known_losses);
        keyspace
    }

    pub fn last_write_ms(&self) -> u64 {
        self.mesh.last_write.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
    }

    /// Names the ranges that were incomplete, if any.
    pub fn shortfall(&self, restored: &Sum) -> Option<String> {
        if self.losses.is_empty() {
            return None;
        }
        let (count, ranges) = (self.losses.len(), self.ranges());
        let listed: String = self.losses.iter().take(MAX_LISTED).map(|loss| format!("\n  {loss}")).collect();
        let rest = if count > MAX_LISTED { format!("\n  and {} more", count - MAX_LISTED) } else { String::new() };
        Some(format!(
            "RestoreIncomplete: restored {restored}, but {count} of {ranges} ranges are incomplete:{listed}{rest}"
        ))
    }
}

/// The numbers of sharded ranges that a mesh of `total` archived ranges can have, largest first. That number is a power of two, at
/// most [`MAX_UNSHARDED`] ranges follow, and even an empty range has a copy. Only if none fits are the last copies taken as missing.
fn sharded_candidates(total: usize) -> Vec<usize> {
    let all = total.next_power_of_two().max(MIN_RANGES);
    let halves = std::iter::successors(Some(all), |count| Some(count / 2)).take_while(|count| *count >= MIN_RANGES);
    // The keys of a small mesh are checked anyway, so missing copies need not be ruled out there.
    let fits = |count: &usize| (*count <= total || *count == 2 * MIN_RANGES) && total <= count + MAX_UNSHARDED;
    let candidates: Vec<usize> = halves.filter(fits).collect();
    if candidates.is_empty() { vec![all] } else { candidates }
}

fn choose(meshes: &[StoredMesh], wanted: Option<&str>, place: &str) -> Result<StoredMesh, String> {
    let is_candidate = |mesh: &&StoredMesh| match wanted {
        Some(prefix) => mesh.id.to_string().starts_with(&prefix.to_ascii_lowercase()),
        None => mesh.has_keys,
    };
    let complaint = match (&meshes.iter().filter(is_candidate).collect::<Vec<_>>()[..], wanted) {
        ([mesh], _) => return Ok(**mesh),
        ([], None) => return Err(format!("RestoreNoMesh: the database {place} has no keys of another mesh")),
        ([], Some(prefix)) => format!("RestoreNoMesh: the database {place} has no other mesh with the id {prefix}"),
        _ => format!("RestoreWhichMesh: the database {place} has several meshes; choose one with --mesh ID"),
    };
    let describe = |mesh: &StoredMesh| {
        let last_write = time_text::format_time(mesh.last_write);
        format!("\n  {}  about {} records, last written {last_write}", mesh.id, mesh.rows)
    };
    Err(complaint + &meshes.iter().map(describe).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranges_of_key_groups_are_not_taken_for_sharded_ones() {
        for (total, expected) in [
            (9, &[16][..]),
            (18, &[32, 16]),
            (33, &[32, 16]),
            (64, &[64, 32, 16]),
            (1000, &[1024]),
            (1024, &[1024]),
            (1041, &[1024]),
            (1104, &[1024]),
        ] {
            assert_eq!(sharded_candidates(total), expected, "{total}");
        }
    }
}
