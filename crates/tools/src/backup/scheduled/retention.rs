//! Decides which scheduled backups to delete, and deletes them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use keyval_os::clock::wall_ms;
use keyval_types::MeshId;

use super::holds::{Hold, Holds};
use super::{Job, Pruned, attempt, name};
use crate::backup::catalog::{self, Entry};
use crate::backup::folder::{DATA, Data, FolderError, MANIFEST};
use crate::backup::log::Store;
use crate::backup::objects::{Listing, Objects};
use crate::backup::{Failure, Target};
use keyval_dictionary::backups::TimeZone;

/// A backup that is dated further ahead was taken under a wrong clock. It must not count as the newest for years.
pub const MAX_CLOCK_SKEW_MS: u64 = 3_600_000;
/// The age from which an upload without a manifest is taken to be abandoned, if no later backup has proved it.
const MAX_UPLOAD_AGE_MS: u64 = 3_600_000;

/// This mesh's scheduled backups, the newest first.
fn own(entries: &[Entry], mesh: MeshId) -> Vec<&Entry> {
    let latest_ms = wall_ms() + MAX_CLOCK_SKEW_MS;
    let is_own = |entry: &&Entry| {
        let Some(manifest) = entry.condition.manifest().filter(|manifest| manifest.mesh() == mesh) else {
            return false;
        };
        name::scheduled_ms(&entry.name, mesh).is_some() && catalog::time_ms(manifest, entries) <= latest_ms
    };
    let mut own: Vec<&Entry> = entries.iter().filter(is_own).collect();
    own.sort_by_cached_key(|entry| Reverse(catalog::order_of(entry, entries)));
    own
}

/// The holds after this mesh's newest backup. They continue from the newest manifest that has them.
pub fn holds(entries: &[Entry], mesh: MeshId) -> Holds {
    let mut holds = Holds::default();
    for entry in own(entries, mesh).into_iter().rev() {
        let Some(manifest) = entry.condition.complete() else { continue };
        match &manifest.holds {
            Some(stored) => holds = Holds::clone(stored),
            None => holds.record(&entry.name, manifest.cut_ms, manifest.sum),
        }
    }
    holds.release_missing(|name| entries.iter().any(|entry| entry.name == name));
    holds
}

/// The backups of all meshes that retention keeps beyond `backup.keep`.
pub fn held(entries: &[Entry]) -> Vec<Hold> {
    let meshes: BTreeSet<MeshId> =
        entries.iter().filter_map(|entry| Some(entry.condition.complete()?.mesh())).collect();
    meshes.into_iter().flat_map(|mesh| holds(entries, mesh).list()).collect()
}

/// Which backups are kept.
#[derive(Clone, Debug, Default)]
pub struct Retention {
    /// The number of newest ones, at least one. The log of a continuous backup reaches back to the oldest of these.
    pub last: usize,
    /// The last backup of each of so many hours is kept too. Hours without a backup do not count.
    pub hourly: usize,
    /// The same for days.
    pub daily: usize,
    /// The same for weeks, which begin on Monday.
    pub weekly: usize,
    /// The zone in which days begin.
    pub time_zone: TimeZone,
}

impl From<usize> for Retention {
    fn from(last: usize) -> Self {
        Self { last, ..Self::default() }
    }
}

impl Retention {
    /// The times that the hours, days and weeks keep. `times_ms` has the newest first.
    pub(super) fn of_periods(self, times_ms: &[u64]) -> BTreeSet<u64> {
        // The Unix epoch was on a Thursday.
        let tiers = [(self.hourly, 1, 0), (self.daily, 24, 0), (self.weekly, 7 * 24, 3 * 24)];
        let kept = tiers.into_iter().flat_map(|(count, hours, offset): (usize, i64, i64)| {
            let zone = &self.time_zone;
            let period = move |time_ms: &u64| (zone.local_hours(*time_ms) + offset).div_euclid(hours);
            times_ms.chunk_by(move |one, next| period(one) == period(next)).take(count).map(|times| times[0])
        });
        kept.collect()
    }
}

/// This mesh's scheduled backups that are older than its newest `last` complete ones and than the newest that `is_intact`
/// accepts, and that no period keeps. Also returns the time of the oldest of those newest ones, if there are as many.
fn expired(
    entries: &[Entry],
    mesh: MeshId,
    keep: Retention,
    is_intact: impl Fn(&Entry) -> bool,
) -> (Vec<&Entry>, Option<u64>) {
    let mut own = own(entries, mesh);
    let complete: Vec<usize> = (0..own.len()).filter(|at| own[*at].condition.complete().is_some()).collect();
    let Some(last_kept) = complete.get(keep.last.max(1) - 1).copied().filter(|at| at + 1 < own.len()) else {
        return (Vec::new(), None);
    };
    let Some(intact) = complete.iter().copied().find(|at| is_intact(own[*at])) else { return (Vec::new(), None) };
    let time_ms = |entry: &Entry| name::scheduled_ms(&entry.name, mesh).unwrap_or_default();
    let of_periods = keep.of_periods(&complete.iter().map(|at| time_ms(own[*at])).collect::<Vec<_>>());
    let mut expired = own.split_off(last_kept.max(intact) + 1);
    expired.retain(|entry| !of_periods.contains(&time_ms(entry)));
    (
        expired,
        own.last().and_then(|entry| entry.condition.complete()).map(|manifest| catalog::time_ms(manifest, entries)),
    )
}

/// Passes each expired backup that is not held to `delete`.
fn prune(
    entries: &[Entry],
    job: &Job,
    keep: Retention,
    is_intact: impl Fn(&Entry) -> bool,
    delete: impl Fn(&Entry) -> Result<(), Failure>,
) -> Result<Pruned, Failure> {
    let held = holds(entries, job.mesh).list();
    let mut deleted = Vec::new();
    let (expired, base_ms) = expired(entries, job.mesh, keep, is_intact);
    // The segments go first, so that none is ever left without its backup.
    if let Some(base_ms) = base_ms {
        Store::open(&job.target, job.mesh, &job.cancellation)?.prune(base_ms)?;
    }
    for entry in expired {
        job.cancellation.check()?;
        if !held.iter().any(|hold| hold.name() == entry.name) {
            delete(entry)?;
            deleted.push(entry.name.clone());
        }
    }
    Ok(Pruned { deleted, warnings: held.iter().map(Hold::to_string).collect() })
}

pub fn prune_folder(job: &Job, folder: &Path, keep: Retention) -> Result<Pruned, Failure> {
    if !folder.exists() {
        return Ok(Pruned::default());
    }
    let swept = attempt::sweep(folder, job.mesh);
    let entries = catalog::in_folder(folder)?;
    let is_intact = |entry: &Entry| {
        !job.cancellation.is_cancelled() && matches!(&entry.location, Target::Folder(path) if Data::open(path).is_ok())
    };
    let pruned = prune(&entries, job, keep, is_intact, |entry| Ok(delete(&folder.join(&entry.name))?))?;
    swept?;
    job.cancellation.check().map(|()| pruned)
}

/// The manifest goes last, because it proves to the next run that an interrupted deletion was of this mesh's backup.
fn delete(folder: &Path) -> Result<(), FolderError> {
    for path in [DATA, MANIFEST].map(|file| folder.join(file)) {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(FolderError::Io { path, error }),
            _ => {}
        }
    }
    // The directory stays if someone has put other files into it.
    let _ = fs::remove_dir(folder);
    Ok(())
}

pub fn prune_objects(job: &Job, objects: &Objects, keep: Retention) -> Result<Pruned, Failure> {
    let entries = sweep_objects(objects, job.mesh)?;
    let delete = |entry: &Entry| {
        entry.condition.manifest().map_or(Ok(()), |manifest| objects.delete_backup(&entry.name, manifest))
    };
    // The store checks the integrity of its objects itself.
    prune(&entries, job, keep, |_| true, delete)
}

pub fn list_objects(objects: &Objects, mesh: MeshId) -> Result<Vec<Listing>, Failure> {
    objects.listings(|found| name::scheduled_ms(found, mesh).is_some())
}

/// Removes the uploads of this mesh that no manifest names or will name. Returns the mesh's scheduled backups.
pub fn sweep_objects(objects: &Objects, mesh: MeshId) -> Result<Vec<Entry>, Failure> {
    let listings = list_objects(objects, mesh)?;
    let complete = listings.iter().filter(|listing| listing.entry.condition.complete().is_some());
    let newest = complete.map(|listing| &listing.entry.name).max();
    for Listing { entry, files } in &listings {
        if entry.condition.manifest().is_none() && entry.condition.damage().is_some() {
            continue;
        }
        let is_superseded = newest.is_some_and(|newest| *newest >= entry.name);
        let in_use = entry.condition.manifest().map(|manifest| manifest.cut_ms);
        for file in files {
            let is_abandoned = is_superseded || wall_ms().saturating_sub(file.modified_ms) > MAX_UPLOAD_AGE_MS;
            if is_abandoned && file.cut_ms(mesh).is_some_and(|cut_ms| Some(cut_ms) != in_use) {
                objects.discard(&entry.name, &file.name)?;
            }
        }
    }
    Ok(listings.into_iter().map(|listing| listing.entry).collect())
}
