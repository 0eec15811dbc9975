//! The names of scheduled backups. Retention touches nothing that has another name.

use chrono::{DateTime, NaiveDateTime};
use keyval_types::MeshId;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// For example `keyval-20260301T120000Z-MESH`, so that names sort by time.
pub fn of(mesh: MeshId, scheduled_ms: u64) -> String {
    let time = DateTime::from_timestamp_millis(scheduled_ms as i64).unwrap_or_default();
    format!("keyval-{}-{mesh}", time.format(TIME_FORMAT))
}

/// The mesh and the scheduled time in Unix milliseconds, if this is the name of a scheduled backup.
pub fn parse(name: &str) -> Option<(MeshId, u64)> {
    let mesh = MeshId(u128::from_str_radix(name.rsplit_once('-')?.1, 16).ok()?);
    Some((mesh, scheduled_ms(name, mesh)?))
}

/// The scheduled time in Unix milliseconds, if this is the name of a scheduled backup of this mesh.
pub fn scheduled_ms(name: &str, mesh: MeshId) -> Option<u64> {
    let time = NaiveDateTime::parse_from_str(name.split('-').nth(1)?, TIME_FORMAT).ok()?;
    u64::try_from(time.and_utc().timestamp_millis()).ok().filter(|ms| of(mesh, *ms) == name)
}
