//! Chooses among the backups and the log's cuts under a target, for `--to` and `--before`.
//!
//! - The data has no write from clearly after the wanted time.
//! - Nothing under the target is closer to that time, whether it is a backup or a cut.
//! - If damage may hide something closer, the running mesh knows of something closer, or the time is
//!   in a gap or in doubt, the restore is refused. With `--accept-gaps`, each such refusal is a warning, and the next older data is tried.
//! - The newest data is refused too if the mesh had lost keys by then, and the target has data from before.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use keyval_dictionary::backups::describe_span;
use keyval_os::clock::wall_ms;
use keyval_types::{MeshId, Stamp, time_text};

use super::damaged_backups;
use super::live_mesh::LiveMesh;
use crate::backup::cancellation::Cancellation;
use crate::backup::catalog::{self, Backup, Damage};
use crate::backup::log::{self, MAX_CUT_INTERVAL_MS, Point, Replay, Store, Survey};
use crate::backup::scheduled::{MAX_CLOCK_SKEW_MS, name};
use crate::backup::source::{Source, open_backup};
use crate::backup::{Failure, Target, time};

/// A cut begins just after each whole second. It counts as that second's if it ends within this time.
pub const MAX_LATENESS_MS: u64 = 250;

/// Cuts are this far apart at best, so data that is no older is in no gap.
const RESOLUTION_MS: u64 = 1_000;

/// The point in time that an operator asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    Latest,
    At(u64),
    /// The highest time stands for the newest data.
    Before(u64),
}

impl Wanted {
    /// The data must have no write from after this time.
    fn limit_ms(self) -> u64 {
        match self {
            Self::Latest => u64::MAX,
            Self::At(time_ms) => time_ms.saturating_add(MAX_LATENESS_MS),
            Self::Before(time_ms) => time_ms.saturating_sub(1),
        }
    }

    fn is_newest(self) -> bool {
        matches!(self, Self::Latest | Self::Before(u64::MAX))
    }

    /// Whether data of this time has every write that is asked for.
    fn is_reached_by(self, data_ms: u64) -> bool {
        matches!(self, Self::At(time_ms) if data_ms >= time_ms)
    }
}

/// The opened data, and what the operator should know of it.
pub struct Choice {
    pub source: Source,
    pub description: String,
    pub warnings: Vec<String>,
}

/// Opens the wanted data. `mesh` is the start of a mesh's id.
pub fn open(
    target: &Target,
    mesh: Option<&str>,
    wanted: Wanted,
    accepts_gaps: bool,
    live: Option<&LiveMesh>,
) -> Result<Choice, Failure> {
    let is_named = |id: MeshId| id.to_string().starts_with(mesh.unwrap_or(""));
    let entries = catalog::list(target)?;
    let backups = catalog::complete(&entries, is_named);
    let logs: BTreeSet<MeshId> = Store::meshes(target)?.into_iter().filter(|id| is_named(*id)).collect();
    let (damage, warnings) = damaged_backups::find(&entries, is_named)?;
    let mut search = Search { target, wanted, accepts_gaps, log: None, is_logging: false, backups, damage, warnings };

    let earlier: Vec<Backup<'_>> =
        search.backups.iter().copied().filter(|backup| backup.time_ms <= wanted.limit_ms()).collect();
    let backed_up: BTreeSet<MeshId> = earlier.iter().map(|backup| backup.manifest.mesh()).collect();
    // The backups identify the mesh for --before, and the log for --to, unless there are none.
    let is_by_backups = if matches!(wanted, Wanted::Before(_)) { !backed_up.is_empty() } else { logs.is_empty() };
    let meshes: Vec<MeshId> = if is_by_backups { &backed_up } else { &logs }.iter().copied().collect();
    let id = match meshes[..] {
        [] => return Err(search.nothing_found(mesh)),
        [id] => id,
        [one, other, ..] => return Err(several_meshes(target, one, other)),
    };
    search.backups.retain(|backup| backup.manifest.mesh() == id);
    // A directory with only an operator's own backups is not expected to have the newest data.
    let is_scheduled = logs.contains(&id) || search.backups.iter().any(|it| name::parse(&it.entry.name).is_some());
    if let Some(live) = live.filter(|live| live.is(id) && is_scheduled) {
        search.is_logging = live.has_log();
        search.damage.extend(live.missing_log(target, id, wanted.limit_ms())?);
        search.damage.extend(live.missing_backup(&search.backups));
    }
    let open_log = |id| Store::open(target, id, &Cancellation::default());
    search.log = logs.contains(&id).then(|| open_log(id)).transpose()?;
    let Some((mut choice, data_ms)) = search.run()? else { return Err(search.nothing_found(mesh)) };

    // Another mesh with newer data may be the real one, or a new and empty one with the same target.
    if !wanted.is_reached_by(data_ms) {
        if let Some(newer) = earlier.iter().find(|it| it.manifest.mesh() != id && it.time_ms > data_ms) {
            return Err(several_meshes(target, id, newer.manifest.mesh()));
        }
        for other in logs.into_iter().filter(|other| *other != id) {
            let last = Survey::of(&open_log(other)?, &[], wanted.limit_ms()).last_complete();
            if last.is_some_and(|point| point.wall_ms > data_ms) {
                return Err(several_meshes(target, id, other));
            }
        }
    }
    if let Some(loss) = search.describe_loss(&choice.source) {
        if wanted.is_newest() && !accepts_gaps {
            return Err(Failure::Input(format!("{loss}, and --accept-gaps that of {}", time(data_ms))));
        }
        choice.warnings.push(loss);
    }
    Ok(choice)
}

fn several_meshes(target: &Target, one: MeshId, other: MeshId) -> Failure {
    Failure::Input(format!(
        "{target}: there are backups of several meshes, such as {one} and {other}; see `keyval ctl backup list`, and choose one with --mesh ID"
    ))
}

/// The search for the data of one mesh.
struct Search<'a> {
    target: &'a Target,
    wanted: Wanted,
    accepts_gaps: bool,
    log: Option<Store>,
    /// Whether the mesh is known to have a continuous backup now.
    is_logging: bool,
    /// The oldest is first.
    backups: Vec<Backup<'a>>,
    damage: Vec<Damage>,
    warnings: Vec<String>,
}

#[derive(Clone, Copy)]
enum Candidate<'a> {
    Backup(Backup<'a>),
    Cut(Point),
}

impl Candidate<'_> {
    fn time_ms(self) -> u64 {
        match self {
            Self::Backup(backup) => backup.time_ms,
            Self::Cut(point) => point.wall_ms,
        }
    }
}

impl<'a> Search<'a> {
    /// Returns the data and its time. None if there is nothing to restore.
    fn run(&mut self) -> Result<Option<(Choice, u64)>, Failure> {
        let mut backups = self.eligible_backups();
        let mut survey = self.survey(self.wanted.limit_ms());
        let next_ms = survey.next_ms;
        loop {
            let Some(candidate) = self.best(&survey, backups.last().copied()) else { return Ok(None) };
            let mut objections = self.objections(candidate.time_ms(), &survey, next_ms);
            objections.extend(self.clock_objection(candidate, &survey, &backups));
            if let Some(objection) = objections.first().filter(|_| !self.accepts_gaps) {
                let advice = match incomplete_after(&survey, candidate.time_ms()) {
                    Some(_) if self.takes_incomplete() => {
                        "--accept-gaps restores each range as far as the log has it".into()
                    }
                    _ => format!("--accept-gaps restores the data of {}", time(candidate.time_ms())),
                };
                return Err(Failure::Input(format!("{objection}; {advice}")));
            }
            let opened = match candidate {
                Candidate::Backup(backup) => {
                    backups.pop();
                    self.open_backup(backup)?
                }
                Candidate::Cut(point) => self.open_cut(point, &mut survey)?,
            };
            if let Some((source, description)) = opened {
                let mut warnings = std::mem::take(&mut self.warnings);
                warnings.extend(objections);
                warnings.extend(self.remarks(candidate.time_ms(), &survey));
                return Ok(Some((Choice { source, description, warnings }, candidate.time_ms())));
            }
        }
    }

    fn eligible_backups(&mut self) -> Vec<Backup<'a>> {
        let mut eligible = self.backups.clone();
        eligible.retain(|backup| backup.time_ms <= self.wanted.limit_ms());
        // Either clock may be the wrong one, so it is unknown whether such a backup is the newest.
        let plausible_ms = if self.wanted.is_newest() { wall_ms() + MAX_CLOCK_SKEW_MS } else { u64::MAX };
        while let Some(backup) = eligible.pop_if(|backup| backup.time_ms > plausible_ms) {
            let message = format!("{} is dated in the future, {}", backup.entry.location, time(backup.manifest.cut_ms));
            self.damage.push(Damage { message, from_ms: 0, to_ms: u64::MAX });
        }
        eligible
    }

    fn survey(&mut self, limit_ms: u64) -> Survey {
        let Some(store) = &self.log else { return Survey::default() };
        let mut survey = Survey::of(store, &self.backups, limit_ms);
        self.damage.append(&mut survey.damage);
        survey
    }

    fn best(&self, survey: &Survey, backup: Option<Backup<'a>>) -> Option<Candidate<'a>> {
        let exact = survey.points.iter().find(|point| point.is_complete && self.wanted.is_reached_by(point.wall_ms));
        if let Some(point) = exact {
            return Some(Candidate::Cut(*point));
        }
        let newest = match (survey.last_complete(), backup) {
            (Some(point), Some(backup)) if follows(point, &survey.stamps, backup) => Some(Candidate::Cut(point)),
            (point, backup) => backup.map(Candidate::Backup).or(point.map(Candidate::Cut)),
        };
        match incomplete_after(survey, newest.map_or(0, Candidate::time_ms)) {
            Some(point) if self.accepts_gaps && self.takes_incomplete() => Some(Candidate::Cut(point)),
            _ => newest,
        }
    }

    /// Whether `--accept-gaps` may restore ranges of different ages.
    fn takes_incomplete(&self) -> bool {
        !matches!(self.wanted, Wanted::Before(_))
    }

    /// Why data of this time may not be what is asked for. `next_ms` is the log's next complete cut.
    fn objections(&self, data_ms: u64, survey: &Survey, next_ms: Option<u64>) -> Vec<String> {
        if self.wanted.is_reached_by(data_ms) {
            return Vec::new();
        }
        let mut objections = Vec::new();
        for damage in self.damage.iter().filter(|damage| self.may_hide_newer(damage, data_ms)) {
            let objection = format!("{}; it may have newer data", damage.message);
            if !objections.contains(&objection) {
                objections.push(objection);
            }
        }
        // A backup from after the log's end is what --before can expect, if the log was turned off.
        let is_of_log = survey.last_complete().is_some_and(|point| point.wall_ms == data_ms || self.is_logging);
        match self.wanted {
            Wanted::Before(time_ms) if time_ms == u64::MAX || !is_of_log => {}
            Wanted::At(time_ms) | Wanted::Before(time_ms) => {
                let is_in_span = next_ms.is_some_and(|next_ms| next_ms <= data_ms + MAX_CUT_INTERVAL_MS);
                let tolerance_ms = if self.wanted == Wanted::At(time_ms) { RESOLUTION_MS } else { MAX_CUT_INTERVAL_MS };
                if time_ms - data_ms > tolerance_ms && !is_in_span {
                    objections.push(format!(
                        "the log cannot restore {}; the nearest earlier time is {}, {} earlier{}",
                        time(time_ms),
                        time(data_ms),
                        distance(data_ms, time_ms),
                        self.nearest_later(time_ms),
                    ));
                }
            }
            Wanted::Latest => objections.extend(incomplete_after(survey, data_ms).map(|point| {
                let time = time(data_ms);
                format!("{}; --to {time} restores all ranges as of one instant", describe_incomplete(point, data_ms))
            })),
        }
        objections
    }

    /// Why the time of the data may be wrong. `backups` are the eligible ones.
    fn clock_objection(&self, candidate: Candidate<'_>, survey: &Survey, backups: &[Backup<'_>]) -> Option<String> {
        let data = time(candidate.time_ms());
        if survey.set_back_ms > MAX_CUT_INTERVAL_MS {
            let step = describe_span(survey.set_back_ms);
            return Some(format!(
                "the clock was later set back by {step}, so the data of {data} may be that much older"
            ));
        }
        let stamps = match candidate {
            Candidate::Backup(backup) => backup.manifest.stamps(),
            Candidate::Cut(_) if self.wanted.is_newest() => survey.stamps.clone(),
            Candidate::Cut(_) => return None,
        };
        // A later backup that has fewer writes is also the result of older data directories.
        let newer = backups.iter().rfind(|backup| has_more_writes(&backup.manifest.stamps(), &stamps))?;
        Some(format!(
            "{} has later writes than the data of {data}, so a clock may have been wrong",
            newer.entry.location
        ))
    }

    /// None unless the data is from after ranges had lost all their replicas, and older data is left.
    fn describe_loss(&self, source: &Source) -> Option<String> {
        let loss_ms = source.state().ok()?.last_loss_ms?;
        let cut = self.log.as_ref().and_then(|store| Survey::of(store, &self.backups, loss_ms).last_complete());
        let backups = self.backups.iter().map(|backup| backup.time_ms).filter(|time_ms| *time_ms < loss_ms);
        let good_ms = backups.chain(cut.map(|point| point.until_ms)).max()?;
        Some(format!(
            "the data is from after the mesh lost keys, at {}; --before {} restores the last data from before that",
            time(loss_ms),
            time_text::format_time_ms(UNIX_EPOCH + Duration::from_millis(good_ms + 1))
        ))
    }

    fn may_hide_newer(&self, damage: &Damage, data_ms: u64) -> bool {
        damage.from_ms <= self.wanted.limit_ms() && damage.to_ms > data_ms
    }

    /// What is worth a warning, but no refusal.
    fn remarks(&self, data_ms: u64, survey: &Survey) -> Vec<String> {
        let mut remarks = Vec::new();
        if matches!(self.wanted, Wanted::Before(_)) {
            remarks.extend(incomplete_after(survey, data_ms).map(|point| describe_incomplete(point, data_ms)));
        }
        if survey.is_repeated {
            remarks.push("the clock was set back, and showed this time twice; the data is of the second time".into());
        }
        let last = self.backups.iter().rfind(|backup| backup.time_ms <= data_ms);
        remarks.extend(last.and_then(|backup| backup.manifest.holds.as_ref()?.shortfall()));
        remarks
    }

    /// None if the search goes on.
    fn open_backup(&mut self, backup: Backup<'_>) -> Result<Option<(Source, String)>, Failure> {
        match open_backup(&backup.entry.location) {
            Ok((data, manifest)) => {
                let description = format!("{}, as of {}", backup.entry.location, time(manifest.cut_ms));
                Ok(Some((Source::Backup(data, manifest), description)))
            }
            Err(failure) => self.pass_over(failure.to_string()).map(|()| None),
        }
    }

    /// None if the search goes on. The survey then has only the cuts that are left to try.
    fn open_cut(&mut self, point: Point, survey: &mut Survey) -> Result<Option<(Source, String)>, Failure> {
        let store = self.log.as_ref().expect("a cut is from the log");
        let unreplayable = match Replay::open(store, &self.backups, point, self.accepts_gaps)? {
            Ok(mut replay) => {
                let is_before = matches!(self.wanted, Wanted::Before(_));
                // --before restores all that a backup has, whether or not there is a log.
                replay.settle_skipped(is_before);
                if let Some(cut_ms) = replay.flushed_after_ms.filter(|_| is_before) {
                    let warning =
                        format!("the data is from after a flush; --to {} restores that from before", time(cut_ms));
                    self.warnings.push(warning);
                }
                let description = format!("the log under {}, as of {}", self.target, time(point.wall_ms));
                return Ok(Some((Source::Log(Box::new(replay)), description)));
            }
            Err(unreplayable) => unreplayable,
        };
        *survey = Survey::default();
        if log::has_expired(store, &self.backups, point.wall_ms)? {
            self.warnings.push(format!("the log no longer reaches back to {}", time(point.wall_ms)));
        } else {
            self.pass_over(unreplayable.message)?;
            if let Some(limit_ms) = unreplayable.since_ms.min(point.wall_ms).checked_sub(1) {
                *survey = self.survey(limit_ms);
            }
        }
        Ok(None)
    }

    /// Gives up data that has turned out to be damaged, if the operator allows that.
    fn pass_over(&mut self, message: String) -> Result<(), Failure> {
        if !self.accepts_gaps {
            return Err(Failure::Input(format!("{message}; --accept-gaps restores older data, if there is any")));
        }
        self.warnings.push(message);
        Ok(())
    }

    /// The first time after this one that a backup or the log has.
    fn next_time_ms(&self, time_ms: u64) -> Option<u64> {
        let spans = self.log.as_ref().and_then(|store| log::restorable_spans(store, &self.backups).ok());
        let starts = spans.into_iter().flatten().map(|span| span.from_ms);
        starts.chain(self.backups.iter().map(|backup| backup.manifest.cut_ms)).filter(|ms| *ms >= time_ms).min()
    }

    fn nearest_later(&self, time_ms: u64) -> String {
        // Rounded up, because that is the first whole second which can be restored.
        let later =
            self.next_time_ms(time_ms).map(|ms| time(ms.saturating_sub(MAX_LATENESS_MS).next_multiple_of(1_000)));
        later.map(|later| format!("; the nearest later time is {later}")).unwrap_or_default()
    }

    fn nothing_found(&self, mesh: Option<&str>) -> Failure {
        let of_mesh = mesh.map(|id| format!(" of mesh {id}")).unwrap_or_default();
        let why = match (self.wanted, self.next_time_ms(0)) {
            (Wanted::Before(time_ms), Some(oldest_ms)) if oldest_ms >= time_ms => {
                format!("no backup is from before {}; the oldest is from {}", time(time_ms), time(oldest_ms))
            }
            (Wanted::At(time_ms), Some(_)) => {
                format!("the log cannot restore {}{}", time(time_ms), self.nearest_later(time_ms))
            }
            _ => format!("no complete backup or cut{of_mesh} found"),
        };
        let damage = self.damage.iter().filter(|damage| self.may_hide_newer(damage, 0)).map(|damage| &damage.message);
        let notes: String = damage.chain(&self.warnings).map(|note| format!("\n{note}")).collect();
        Failure::Input(format!("{}: {why}{notes}", self.target))
    }
}

/// Whether data with these last writes of its ranges has all writes of the other, and more.
fn has_more_writes(stamps: &[Stamp], other: &[Stamp]) -> bool {
    !other.is_empty()
        && stamps.len() >= other.len()
        && stamps.iter().zip(other).all(|(own, other)| own >= other)
        && stamps != other
}

/// Whether a cut is newer than a backup. Their writes decide if the later of the two times is in doubt.
fn follows(point: Point, stamps: &[Stamp], backup: Backup<'_>) -> bool {
    let backup_stamps = backup.manifest.stamps();
    if point.wall_ms > backup.time_ms {
        point.wall_ms <= wall_ms() || !has_more_writes(&backup_stamps, stamps)
    } else {
        has_more_writes(stamps, &backup_stamps)
    }
}

/// The last cut, if it is incomplete and a gap lies between it and data of this time.
fn incomplete_after(survey: &Survey, data_ms: u64) -> Option<Point> {
    survey.points.last().copied().filter(|point| !point.is_complete && point.wall_ms > data_ms + MAX_CUT_INTERVAL_MS)
}

fn describe_incomplete(point: Point, data_ms: u64) -> String {
    format!("the log goes on for {} after {}, but lacks some ranges", distance(data_ms, point.wall_ms), time(data_ms))
}

fn distance(from_ms: u64, to_ms: u64) -> impl std::fmt::Display {
    time_text::format_duration(Duration::from_millis(to_ms - from_ms))
}
