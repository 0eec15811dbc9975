//! Retention and attempts, in a directory and without a mesh.

use std::fs;
use std::sync::Arc;

use keyval_client::ClientError;

use super::*;
use crate::backup::folder::DATA;
use crate::backup::libraries::Libraries;

const MESH: MeshId = MeshId(7);
const OTHER_MESH: MeshId = MeshId(8);

fn job(parent: &Path) -> Job {
    Job {
        target: Target::Folder(parent.to_owned()),
        mesh: MESH,
        staging: parent.join("unused"),
        connect: Arc::new(|| Err(ClientError::Refused("no mesh".into()))),
        cancellation: Cancellation::default(),
    }
}

fn write(folder: &Path, mesh: MeshId, cut_ms: u64) -> Data {
    let data = Data::begin(folder, mesh, 1).unwrap();
    data.finish(folder, cut_ms, Libraries::default(), None).unwrap();
    data
}

/// Writes the scheduled backup of this second, and returns its name.
fn scheduled(parent: &Path, mesh: MeshId, second: u64) -> String {
    let name = name::of(mesh, second * 1000);
    write(&parent.join(&name), mesh, second * 1000);
    name
}

fn count(parent: &Path) -> usize {
    fs::read_dir(parent).unwrap().count()
}

#[test]
fn retention_deletes_only_the_scheduled_backups_of_this_mesh() {
    let folder = tempfile::tempdir().unwrap();
    let parent = folder.path();
    let names = [3, 4, 5, 6].map(|second| scheduled(parent, MESH, second));
    scheduled(parent, OTHER_MESH, 1);
    write(&parent.join("monday"), MESH, 1000);
    write(&parent.join(format!("{}-keep", names[0])), MESH, 1000);
    write(&parent.join(name::of(MESH, 1000)), OTHER_MESH, 1000);
    fs::write(parent.join(&names[0]).join("notes"), "mine").unwrap();
    assert_eq!(prune(&job(parent), 2).unwrap().deleted, [names[1].as_str(), names[0].as_str()]);
    assert_eq!((count(parent), count(&parent.join(&names[0]))), (7, 1));
}

#[test]
fn the_last_good_backup_stays_whatever_is_newer() {
    let folder = tempfile::tempdir().unwrap();
    let parent = folder.path();
    let [old, good, flipped, truncated] = [1, 2, 3, 4].map(|second| scheduled(parent, MESH, second));
    scheduled(parent, MESH, 100_000_000_000);
    let path = parent.join(flipped).join(DATA);
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(path, bytes).unwrap();
    fs::write(parent.join(truncated).join(DATA), "").unwrap();
    assert_eq!(prune(&job(parent), 0).unwrap().deleted, [old]);
    assert!(Data::open(&parent.join(good)).is_ok());
}

/// Writes a scheduled backup whose manifest claims this many keys.
fn sized(parent: &Path, second: u64, keys: u64) -> (String, Manifest) {
    let name = scheduled(parent, MESH, second);
    let (_, mut manifest) = Data::open(&parent.join(&name)).unwrap();
    manifest.sum.keys = keys;
    manifest.store(&parent.join(&name)).unwrap();
    (name, manifest)
}

/// Takes a backup of this many keys, and keeps one. Returns the warnings.
fn take_and_prune(parent: &Path, second: u64, keys: u64) -> Vec<String> {
    let earlier = catalog::in_folder(parent).unwrap();
    let (name, mut manifest) = sized(parent, second, keys);
    add_history(&mut manifest, &name, &earlier, &parent.join(&name)).unwrap();
    prune(&job(parent), 1).unwrap().warnings
}

fn stored_keys(parent: &Path) -> Vec<u64> {
    let entries = catalog::list(&Target::Folder(parent.to_owned())).unwrap();
    entries.iter().map(|entry| entry.condition.complete().unwrap().sum.keys).collect()
}

#[test]
fn a_hold_outlasts_the_backups_that_showed_the_collapse_until_its_backup_is_renamed() {
    let folder = tempfile::tempdir().unwrap();
    let parent = folder.path();
    let held = name::of(MESH, 2000);
    for (second, keys) in (1..).zip([990, 1000, 0, 0, 700]) {
        take_and_prune(parent, second, keys);
    }
    let warnings = take_and_prune(parent, 6, 2000);
    assert!(matches!(&warnings[..], [warning] if warning.contains(&held)), "{warnings:?}");
    assert_eq!(stored_keys(parent), [1000, 2000]);
    fs::rename(parent.join(held), parent.join("mine")).unwrap();
    assert!(take_and_prune(parent, 7, 2001).is_empty());
    assert_eq!(stored_keys(parent), [1000, 2001]);
}

#[test]
fn a_slow_collapse_is_noticed_although_only_one_backup_is_kept() {
    let folder = tempfile::tempdir().unwrap();
    for step in 0..=20 {
        take_and_prune(folder.path(), step + 1, 100 - 3 * step);
    }
    assert_eq!(stored_keys(folder.path()), [91, 43, 40]);
}

#[test]
fn a_collapse_among_backups_without_holds_is_noticed() {
    let folder = tempfile::tempdir().unwrap();
    for (second, keys) in (1..).zip([990, 1000, 0, 0]) {
        sized(folder.path(), second, keys);
    }
    take_and_prune(folder.path(), 5, 1);
    assert_eq!(stored_keys(folder.path()), [1000, 1]);
}

#[test]
fn the_remains_of_a_dead_attempt_are_removed_and_a_running_one_is_not() {
    let folder = tempfile::tempdir().unwrap();
    let (parent, name) = (folder.path(), name::of(MESH, 1000));
    let running = Attempt::begin(parent, &name, MESH).unwrap();
    let _locked = Data::begin(running.folder(), MESH, 1).unwrap();
    let dead = Attempt::begin(parent, &name, MESH).unwrap();
    fs::write(dead.folder().join(DATA), "half").unwrap();
    prune(&job(parent), 1).unwrap();
    assert!(running.folder().exists() && !dead.folder().exists());
}

#[test]
fn of_two_attempts_at_one_backup_the_first_stays_whole() {
    let folder = tempfile::tempdir().unwrap();
    let (parent, name) = (folder.path(), name::of(MESH, 1000));
    let [first, second] = [1001, 1002].map(|cut_ms| {
        let attempt = Attempt::begin(parent, &name, MESH).unwrap();
        let locked = write(attempt.folder(), MESH, cut_ms);
        (attempt, locked)
    });
    first.0.publish(&parent.join(&name)).unwrap();
    assert!(second.0.publish(&parent.join(&name)).is_err());
    drop((first, second));
    assert_eq!((take(&job(parent), 1000).unwrap().cut_ms, count(parent)), (1001, 1));
}

#[test]
fn a_failed_or_cancelled_attempt_leaves_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let job = job(folder.path());
    assert_eq!(take(&job, 1000).unwrap_err().to_string(), "no mesh");
    job.cancellation.cancel();
    assert!(matches!(take(&job, 2000), Err(Failure::Cancelled)));
    assert_eq!(count(folder.path()), 0);
}

#[test]
fn the_last_backup_of_each_hour_day_and_week_is_kept_in_the_time_zone() {
    // Every half hour of 30 days, up to Sunday, 2026-03-01, 12:00 UTC.
    let newest_ms = 1_772_366_400_000;
    let times: Vec<u64> = (0..30 * 48).map(|step| newest_ms - step * 1_800_000).collect();
    let retention = Retention { last: 1, hourly: 2, daily: 3, weekly: 2, time_zone: "Asia/Tokyo".parse().unwrap() };
    let minutes_ago: Vec<u64> = retention.of_periods(&times).iter().rev().map(|ms| (newest_ms - ms) / 60_000).collect();
    // A day ends at 15:00 UTC there.
    assert_eq!(minutes_ago, [0, 30, 21 * 60 + 30, 45 * 60 + 30, (6 * 24 + 21) * 60 + 30]);
}

#[test]
fn backups_keep_their_order_and_get_new_names_when_the_clock_is_set_back() {
    let folder = tempfile::tempdir().unwrap();
    let parent = folder.path();
    for (second, keys) in [(10, 100), (700, 101), (701, 102)] {
        sized(parent, second, keys);
    }
    let entries = catalog::in_folder(parent).unwrap();
    assert_eq!(name::choose(MESH, 700_000, &entries), name::of(MESH, 701_000));
    assert_eq!(name::choose(MESH, 10_000, &entries), name::of(MESH, 11_000));
    let (name, mut manifest) = sized(parent, 100, 103);
    add_history(&mut manifest, &name, &entries, &parent.join(&name)).unwrap();
    assert_eq!(stored_keys(parent), [100, 101, 102, 103]);
    assert_eq!(name::choose(MESH, 701_000, &catalog::in_folder(parent).unwrap()), name::of(MESH, 702_000));
    take_and_prune(parent, 101, 104);
    assert_eq!(stored_keys(parent), [104]);
}
