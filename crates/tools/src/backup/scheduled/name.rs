//! The names of scheduled backups. Retention touches nothing that has another name.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use keyval_os::clock::wall_ms;
use keyval_types::MeshId;

use crate::backup::catalog::{self, Entry};

/// How far the clock of the node that made the last attempt may be ahead.
const MAX_CLOCK_LEAD_MS: u64 = 5_000;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// For example `keyval-20260301T120000Z-MESH`, so that names sort by time.
pub fn of(mesh: MeshId, scheduled_ms: u64) -> String {
    let time = Timestamp::from_millisecond(scheduled_ms as i64).unwrap_or_default();
    format!("keyval-{}-{mesh}", time.strftime(TIME_FORMAT))
}

/// The name for the backup that is due at this time. A backup that has the name already must be the
/// work of the last attempt. If it is from before the clock was set back, the next second's name is tried.
pub fn choose(mesh: MeshId, due_ms: u64, entries: &[Entry]) -> String {
    let mut backups = catalog::complete(entries, |other| other == mesh);
    backups.retain(|backup| scheduled_ms(&backup.entry.name, mesh).is_some());
    backups.pop_if(|newest| (due_ms..=wall_ms() + MAX_CLOCK_LEAD_MS).contains(&newest.manifest.cut_ms));
    let mut names = (due_ms..).step_by(1_000).map(|time_ms| of(mesh, time_ms));
    names.find(|name| backups.iter().all(|backup| backup.entry.name != *name)).expect("some name is free")
}

/// The mesh and the scheduled time in Unix milliseconds, if this is the name of a scheduled backup.
pub fn parse(name: &str) -> Option<(MeshId, u64)> {
    let mesh = MeshId(u128::from_str_radix(name.rsplit_once('-')?.1, 16).ok()?);
    Some((mesh, scheduled_ms(name, mesh)?))
}

/// The scheduled time in Unix milliseconds, if this is the name of a scheduled backup of this mesh.
pub fn scheduled_ms(name: &str, mesh: MeshId) -> Option<u64> {
    let time = DateTime::strptime(TIME_FORMAT, name.split('-').nth(1)?).ok()?;
    u64::try_from(Offset::UTC.to_timestamp(time).ok()?.as_millisecond()).ok().filter(|ms| of(mesh, *ms) == name)
}
