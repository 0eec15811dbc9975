//! Estimates of which mesh and time a damaged backup was, so that a restore knows if it matters.

use std::fs;
use std::path::Path;
use std::time::UNIX_EPOCH;

use keyval_types::MeshId;

use crate::backup::catalog::{self, Condition, Damage, Entry};
use crate::backup::folder::{DATA, MANIFEST};
use crate::backup::objects::Objects;
use crate::backup::scheduled::name;
use crate::backup::{Failure, Target};

/// What is known of a backup that cannot be restored.
struct Estimate {
    mesh: Option<MeshId>,
    from_ms: u64,
    to_ms: u64,
}

impl Estimate {
    fn exact(mesh: MeshId, cut_ms: u64) -> Self {
        Self { mesh: Some(mesh), from_ms: cut_ms, to_ms: cut_ms }
    }
}

/// The damaged backups that may be of a wanted mesh, and a warning for each entry that has no data
/// to lose, such as an unfinished backup.
pub fn find(entries: &[Entry], is_wanted: impl Fn(MeshId) -> bool) -> Result<(Vec<Damage>, Vec<String>), Failure> {
    let mut damage = Vec::new();
    let mut warnings = Vec::new();
    for entry in entries.iter().filter(|entry| entry.condition.complete().is_none()) {
        let why = entry.condition.damage().unwrap_or_else(|| "it has no manifest".into());
        let why = why.trim_start_matches("BackupDamaged: ");
        match estimate(entry, entries)? {
            Some(Estimate { mesh, from_ms, to_ms }) if mesh.is_none_or(&is_wanted) => {
                let message = match &entry.condition {
                    Condition::TooNew(message) => message.clone(),
                    _ => format!("BackupDamaged: {}: {why}", entry.location),
                };
                damage.push(Damage { message, from_ms, to_ms });
            }
            Some(_) => {}
            None => warnings.push(format!("skipping {}: {why}", entry.location)),
        }
    }
    Ok((damage, warnings))
}

/// None if the entry has never been a complete backup, as far as one can tell.
fn estimate(entry: &Entry, entries: &[Entry]) -> Result<Option<Estimate>, Failure> {
    if let Some(manifest) = entry.condition.manifest() {
        return Ok(Some(Estimate::exact(manifest.mesh(), manifest.cut_ms)));
    }
    let is_unfinished = matches!(entry.condition, Condition::Unfinished);
    let scheduled = estimate_by_name(entry, entries);
    match &entry.location {
        // The manifest is uploaded last.
        Target::Objects(_) if is_unfinished => Ok(None),
        Target::Objects(place) => {
            let files = Objects::new(place)?.listing("")?.map(|listing| listing.files).unwrap_or_default();
            let named = files.iter().filter_map(|file| parse_data_name(&file.name));
            Ok(named.max_by_key(|estimate| estimate.to_ms).or(scheduled))
        }
        Target::Folder(folder) => {
            // A scheduled backup gets its name only once it is complete.
            let had_data = !is_unfinished && folder.join(DATA).try_exists().unwrap_or(true);
            let known = scheduled.or(had_data.then_some(Estimate { mesh: None, from_ms: 0, to_ms: u64::MAX }));
            Ok(known.map(|known| Estimate { to_ms: known.to_ms.min(modified_ms(folder)), ..known }))
        }
    }
}

/// A scheduled backup is taken after its time, and before the backup of any later time.
fn estimate_by_name(entry: &Entry, entries: &[Entry]) -> Option<Estimate> {
    let (mesh, scheduled_ms) = name::parse(&entry.name)?;
    let mut later = catalog::complete(entries, |other| other == mesh);
    later.retain(|backup| name::scheduled_ms(&backup.entry.name, mesh).is_some_and(|ms| ms > scheduled_ms));
    let to_ms = later.iter().map(|backup| backup.manifest.cut_ms).min().unwrap_or(u64::MAX);
    Some(Estimate { mesh: Some(mesh), from_ms: scheduled_ms, to_ms })
}

/// See [`crate::backup::folder::Manifest::name_of_data`].
fn parse_data_name(name: &str) -> Option<Estimate> {
    let (mesh, cut_ms) = name.strip_suffix(".data")?.split_once('-')?;
    Some(Estimate::exact(MeshId(u128::from_str_radix(mesh, 16).ok()?), cut_ms.parse().ok()?))
}

/// When a backup's directory or manifest last changed, which is after its snapshot.
fn modified_ms(folder: &Path) -> u64 {
    let modified = |path: &Path| fs::metadata(path).ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok();
    modified(folder).max(modified(&folder.join(MANIFEST))).map_or(u64::MAX, |since| since.as_millis() as u64)
}
