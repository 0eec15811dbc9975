//! Which backups retention must keep because the mesh has lost much of its data since, as by `FLUSHALL`.
//!
//! A mesh *shrinks* when it loses over a tenth of its keys or bytes, and *collapses* when it loses over
//! half. A slow collapse can outlast `backup.keep` backups, so the last backup from before the mesh
//! shrank is held provisionally, until it is clear whether a collapse follows.
//!
//! - A hold from before a collapse outlasts the mesh's growth, because new keys are not the lost ones.
//! - A hold ends when an operator deletes or renames its backup.
//! - There are at most `MAX_HELD` holds and one provisional one.
//! - Each scheduled backup's manifest has the holds, so they outlast the backups that caused them.

use std::fmt;

use indicatif::HumanBytes;
use serde::{Deserialize, Serialize};

use crate::backup::folder::Sum;

const MAX_HELD: usize = 3;

/// A mesh that has not collapsed within this time of shrinking has merely become smaller.
const MAX_PROVISIONAL_MS: u64 = 30 * 86_400_000;

/// After a collapse, the few keys that are left may collapse again. For this long, the backups of
/// those do not displace the one from before.
const AFTERMATH_MS: u64 = 7 * 86_400_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Size {
    keys: u64,
    bytes: u64,
}

impl Size {
    fn has_shrunk_from(self, earlier: Self) -> bool {
        self.is_below(90, earlier)
    }

    fn has_collapsed_from(self, earlier: Self) -> bool {
        self.is_below(50, earlier)
    }

    /// Either figure can hide a loss: one key may have most of the bytes.
    fn is_below(self, percent: u128, earlier: Self) -> bool {
        let is_below = |now: u64, before: u64| u128::from(now) * 100 < u128::from(before) * percent;
        is_below(self.keys, earlier.keys) || is_below(self.bytes, earlier.bytes)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} keys, {}", self.keys, HumanBytes(self.bytes))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Backup {
    name: String,
    cut_ms: u64,
    size: Size,
}

/// The held backups of a mesh, and what it takes to notice the next collapse.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holds {
    /// The newest backup.
    last: Option<Backup>,
    /// The most keys and bytes of any backup since the mesh last shrank.
    peak: Size,
    /// The last backup from before the mesh shrank, while it has neither collapsed nor recovered.
    provisional: Option<Backup>,
    /// The backups from before a collapse, the oldest first.
    held: Vec<Backup>,
}

impl Holds {
    /// Takes account of the next backup.
    pub fn record(&mut self, name: &str, cut_ms: u64, sum: Sum) {
        let size = Size { keys: sum.keys, bytes: sum.bytes };
        let previous = self.last.replace(Backup { name: name.to_owned(), cut_ms, size });
        self.provisional.take_if(|earlier| {
            let is_stale = cut_ms.saturating_sub(earlier.cut_ms) > MAX_PROVISIONAL_MS;
            !size.is_below(100, earlier.size) || (is_stale && !size.has_collapsed_from(earlier.size))
        });
        if size.has_shrunk_from(self.peak) {
            self.provisional = self.provisional.take().or_else(|| previous.clone());
            self.peak = size;
        } else {
            self.peak = Size { keys: self.peak.keys.max(size.keys), bytes: self.peak.bytes.max(size.bytes) };
        }
        let slowly = self.provisional.take_if(|earlier| size.has_collapsed_from(earlier.size));
        let suddenly = previous.filter(|previous| size.has_collapsed_from(previous.size));
        for backup in slowly.into_iter().chain(suddenly) {
            self.hold(backup);
        }
    }

    /// The largest and the newest always stay. Of two others the later stays, unless it has only a
    /// remnant of the earlier.
    fn hold(&mut self, backup: Backup) {
        if !self.held.contains(&backup) {
            self.held.push(backup);
        }
        if self.held.len() <= MAX_HELD {
            return;
        }
        let largest = (0..self.held.len()).max_by_key(|index| self.held[*index].size.bytes);
        let others: Vec<usize> = (0..MAX_HELD).filter(|index| Some(*index) != largest).collect();
        let earlier = others[0];
        let later = others[1];
        let is_soon_after = self.held[later].cut_ms.saturating_sub(self.held[earlier].cut_ms) < AFTERMATH_MS;
        let is_remnant = is_soon_after && self.held[later].size.has_collapsed_from(self.held[earlier].size);
        self.held.remove(if is_remnant { later } else { earlier });
    }

    /// Ends the holds of the backups that no longer exist.
    pub fn release_missing(&mut self, exists: impl Fn(&str) -> bool) {
        self.provisional.take_if(|backup| !exists(&backup.name));
        self.held.retain(|backup| exists(&backup.name));
    }

    /// The backups that must stay.
    pub fn list(&self) -> Vec<Hold> {
        let held = self.held.iter().map(|backup| Hold { backup: backup.clone(), is_provisional: false });
        let provisional = self.provisional.iter().map(|backup| Hold { backup: backup.clone(), is_provisional: true });
        held.chain(provisional).collect()
    }

    /// A warning for a restore of the newest backup, if that is far smaller than a held one.
    pub fn shortfall(&self) -> Option<String> {
        let size = self.last.as_ref()?.size;
        let larger = self.held.iter().rfind(|backup| size.has_collapsed_from(backup.size))?;
        Some(format!("this backup ({size}) is from after a collapse in size; {} had {}", larger.name, larger.size))
    }
}

/// A backup that retention keeps beyond `backup.keep`. It displays as a warning for the operator.
#[derive(Debug)]
pub struct Hold {
    backup: Backup,
    is_provisional: bool,
}

impl Hold {
    pub fn name(&self) -> &str {
        &self.backup.name
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Backup { name, size, .. } = &self.backup;
        let why = match self.is_provisional {
            true => "for now, because the mesh has shrunk since",
            false => "because the mesh then lost over half of its data",
        };
        write!(formatter, "{name} ({size}) is held {why}; delete or rename it to end the hold")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// The held backups after hourly ones with these numbers of keys. Each is named after its number.
    fn held_after(keys: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut holds = Holds::default();
        for (hour, keys) in (0..).zip(keys) {
            holds.record(&keys.to_string(), hour * HOUR_MS, Sum { keys, bytes: keys * 10, digest: 0 });
            assert!(holds.list().len() <= MAX_HELD + 1);
        }
        holds.list().iter().map(|hold| hold.name().parse().unwrap()).collect()
    }

    #[test]
    fn growth_and_small_changes_hold_nothing() {
        assert!(held_after([0, 0, 10, 1000, 950, 990, 910, 2000]).is_empty());
    }

    #[test]
    fn the_last_backup_from_before_a_collapse_stays_held_when_the_mesh_grows_again() {
        assert_eq!(held_after([1000, 990, 0, 0, 5, 3000]), [990]);
    }

    #[test]
    fn a_collapse_of_only_the_keys_or_only_the_bytes_counts() {
        for (keys, bytes) in [(1, 9_900), (99, 100)] {
            let mut holds = Holds::default();
            holds.record("before", 0, Sum { keys: 100, bytes: 10_000, digest: 0 });
            holds.record("after", 1, Sum { keys, bytes, digest: 0 });
            assert!(holds.shortfall().unwrap().contains("before had 100 keys"));
        }
    }

    #[test]
    fn a_slow_collapse_leaves_nine_tenths_of_the_data() {
        assert_eq!(held_after((0..=500).rev())[0], 450);
    }

    #[test]
    fn a_provisional_hold_ends_with_a_recovery_or_after_thirty_days() {
        assert_eq!(held_after([100, 70, 70]), [100]);
        assert!(held_after([100, 70, 100]).is_empty());
        assert!(held_after([100].into_iter().chain([70; 31 * 24])).is_empty());
    }

    #[test]
    fn a_flush_after_shrinking_holds_the_backups_from_before_both() {
        assert_eq!(held_after([100, 70, 71, 0]), [100, 71]);
    }

    #[test]
    fn old_holds_do_not_displace_the_backup_from_before_a_new_flush() {
        let for_two_weeks = [400; 14 * 24];
        let history = [2000, 0, 1000, 0].into_iter().chain(for_two_weeks).chain([0, 50, 2, 5, 2]);
        assert_eq!(held_after(history), [2000, 400, 5]);
    }

    #[test]
    fn repeated_collapses_displace_neither_the_largest_nor_a_recent_large_one() {
        assert_eq!(held_after([1000, 0, 900, 0, 800, 0, 5, 0, 6, 0, 7, 0]), [1000, 800, 7]);
    }
}
