//! Which times a log can restore, and whether all of it is intact.
//!
//! In each function, `backups` are those of the log's mesh, the oldest first.

use keyval_types::RangeId;

use super::replay::Replay;
use super::segment::{Name, Span};
use super::store::Store;
use super::survey::Survey;
use crate::backup::Failure;
use crate::backup::catalog::Backup;
use crate::backup::source::open_backup;

/// The first backup that a log with this oldest segment continues. Retention always leaves one.
fn first_base<'a>(backups: &[Backup<'a>], oldest: Name) -> Option<Backup<'a>> {
    // Once the clock has been set back, a backup is dated before the names of older segments.
    let follows = |backup: &Backup<'_>| backup.manifest.follows_ms.iter().any(|ms| *ms >= oldest.start_ms);
    backups.iter().copied().find(|backup| backup.manifest.cut_ms >= oldest.start_ms || follows(backup))
}

pub(super) fn first_base_ms(backups: &[Backup<'_>], oldest: Name) -> Option<u64> {
    first_base(backups, oldest).map(|backup| backup.time_ms)
}

/// Whether retention explains that the cut of this time cannot be replayed.
pub fn has_expired(store: &Store, backups: &[Backup<'_>], cut_ms: u64) -> Result<bool, Failure> {
    let Some(oldest) = store.names()?.first().copied() else { return Ok(false) };
    let is_pruned = matches!(store.header(oldest), Ok(Some(header)) if header.previous.is_some());
    Ok(is_pruned && first_base_ms(backups, oldest).is_some_and(|base_ms| cut_ms < base_ms))
}

/// The times that can be restored, according to the newest segment, the oldest one and the backups.
pub fn restorable_spans(store: &Store, backups: &[Backup<'_>]) -> Result<Vec<Span>, Failure> {
    let (Some(oldest), Some(tip)) = (store.names()?.first().copied(), store.tip()?) else { return Ok(Vec::new()) };
    let mut earliest_ms = 0;
    if store.header(oldest)?.is_none_or(|header| header.previous.is_some()) {
        earliest_ms = first_base_ms(backups, oldest).unwrap_or(u64::MAX);
    }
    let clipped = tip.spans.into_iter().map(|span| Span { from_ms: span.from_ms.max(earliest_ms), ..span });
    Ok(clipped.filter(|span| span.from_ms <= span.to_ms).collect())
}

/// Replays the log from its oldest restorable time to its end. Returns the number of keys there.
pub fn verify(store: &Store, backups: &[Backup<'_>]) -> Result<u64, Failure> {
    let survey = Survey::of(store, backups, u64::MAX);
    if let Some(damage) = survey.damage.first() {
        return Err(Failure::Input(damage.message.clone()));
    }
    let (Some(point), Some(oldest)) = (survey.last_complete(), store.names()?.first().copied()) else {
        return Err(Failure::Input("the log has no complete cut yet".into()));
    };
    let has_origin = store.header(oldest)?.is_some_and(|header| header.previous.is_none());
    let base = first_base(backups, oldest).filter(|backup| !has_origin && backup.time_ms <= point.wall_ms);
    let base = base.map(|backup| open_backup(&backup.entry.location)).transpose()?;
    let replay = Replay::build(store, point, base)?;
    // A branch may have the same start as the oldest segment.
    if let Some(broken) = replay.broken.as_ref().filter(|broken| broken.next.start_ms != oldest.start_ms) {
        return Err(Failure::Input(broken.message.clone()));
    }
    if replay.inexact_ranges() > 0 {
        let what = format!("the log lacks writes to {} ranges", replay.inexact_ranges());
        return Err(store.unreadable(point.segment, what));
    }
    (0..replay.ranges()).map(|range| Ok(replay.read(RangeId(range as u16))?.len() as u64)).sum()
}
