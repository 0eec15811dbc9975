//! An incident in words. These are made for each reply, so they are not part of the replicated state.

use std::time::Duration;

use keyval_types::time_text;

use super::Trigger;
use super::incident::{Exposure, Incident, MAX_SUBJECTS, Outcome, Subject};
use super::report::Data;
use crate::dictionary::Dictionary;
use crate::spread::{HOW_TO_PREVENT, HOW_TO_UNDO};

/// A duration such as `120ms`, `3.5s` or `2h 5m`.
pub fn span(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms}ms"),
        1000..60_000 => format!("{}.{}s", ms / 1000, ms % 1000 / 100),
        60_000..3_600_000 => time_text::format_duration(Duration::from_secs(ms / 1000)),
        _ => time_text::format_duration(Duration::from_secs(ms / 60_000 * 60)),
    }
}

pub(super) fn title(incident: &Incident) -> String {
    match incident.subjects.as_slice() {
        _ if incident.announces_spread() => "The mesh is close to spreading".into(),
        _ if incident.spread.is_some() => "The mesh was spread".into(),
        _ if incident.is_whole_mesh => "The whole mesh restarted".into(),
        _ if incident.has_more_subjects => {
            format!("More than {MAX_SUBJECTS} nodes {}", if incident.is_failure() { "failed" } else { "changed" })
        }
        [one] if incident.is_failure() && one.absences > 1 => format!("{} failed {} times", one.name, one.absences),
        [one] if one.trigger == Trigger::Rebalance => "Ranges were rebalanced".into(),
        [one] => format!("{} {}", one.name, headline(one)),
        all if incident.is_failure() => format!("{} failed", names(&all.iter().collect::<Vec<_>>())),
        all => {
            // A drain or a shutdown implies the rest.
            let is_main = |it: &&Subject| !matches!(it.trigger, Trigger::Handover | Trigger::Rebalance);
            let main = grouped(all.iter().filter(is_main), |it| Some(headline(it)));
            if !main.is_empty() {
                main.join("; ")
            } else if all.iter().any(|it| it.trigger == Trigger::Rebalance) {
                "Ranges were rebalanced".into()
            } else {
                "The leadership was handed over".into()
            }
        }
    }
}

/// What follows one name or several in a title.
fn headline(subject: &Subject) -> &'static str {
    match (subject.trigger, subject.outcome) {
        (Trigger::Exited, _) => "exited",
        (Trigger::Silent, _) => "went silent",
        (Trigger::Link, _) => "had a broken link",
        (Trigger::Archive, _) => "could not write its archive",
        (Trigger::Disk, _) => "was stuck on its disk",
        (Trigger::Restarted, _) => "restarted unexpectedly",
        (Trigger::Dropped, _) => "was dropped",
        (Trigger::Commander, _) => "was lost as the commander",
        (Trigger::Join, _) => "joined",
        (Trigger::Drain, Some(Outcome::Drained)) => "drained and left",
        (Trigger::Drain, _) => "began to drain",
        (Trigger::Shutdown, Some(Outcome::Restarted)) => "restarted gracefully",
        (Trigger::Shutdown, _) => "shut down",
        (Trigger::Handover, _) => "handed the leadership over",
        (Trigger::Rebalance, _) => "rebalanced",
    }
}

pub(super) fn cause(incident: &Incident) -> String {
    if let Some(spread) = &incident.spread {
        let others = incident.subjects.iter().filter(|it| it.trigger != Trigger::Rebalance).map(cause_of);
        let own = format!("placement.spread is auto, and {}.", spread.reason);
        return std::iter::once(own).chain(others).collect::<Vec<_>>().join(" ");
    }
    let is_unobserved =
        incident.subjects.first().is_some_and(|it| it.trigger == Trigger::Restarted && !it.was_commander);
    match incident.is_whole_mesh {
        true if is_unobserved => {
            "All drones were down at once. No node recorded when they stopped, so the times count from their return."
                .into()
        }
        true => "All drones were down at once.".into(),
        false => incident.subjects.iter().map(cause_of).collect::<Vec<_>>().join(" "),
    }
}

fn cause_of(subject: &Subject) -> String {
    let name = match subject.was_commander && subject.trigger != Trigger::Commander {
        true => format!("{} (the commander)", subject.name),
        false => subject.name.clone(),
    };
    let cause = match subject.trigger {
        Trigger::Exited if subject.outcome == Some(Outcome::Restarted) => format!("The process of {name} exited."),
        Trigger::Exited => format!("The connections of {name} closed, so its process has probably exited."),
        Trigger::Silent => {
            format!("{name} stopped answering: its process or host froze or died, or its network failed.")
        }
        Trigger::Link => format!("{name} was running, but lost its link to another node."),
        Trigger::Archive => format!("The archive of {name} failed."),
        Trigger::Disk => format!("{name} was running, but could not write or apply the Raft log."),
        Trigger::Restarted => format!("{name} was back as a new process before it was missed."),
        Trigger::Dropped => format!("An operator dropped {name} before it was missed."),
        Trigger::Commander => format!("{name} lost contact with the voters, which elected a commander again."),
        Trigger::Join => format!("{name} was admitted."),
        Trigger::Drain => format!("An operator drained {name}."),
        Trigger::Shutdown => format!("{name} was told to stop, and first handed off any ranges."),
        Trigger::Handover => format!("{name} handed the leadership over."),
        Trigger::Rebalance if subject.evidence.is_empty() => "The commander evened out the drones' shares.".into(),
        Trigger::Rebalance => format!("{}.", subject.evidence),
    };
    match subject.absences {
        0 | 1 => cause,
        times => format!("{cause} It went away {times} times."),
    }
}

pub(super) fn impact(incident: &Incident, now_ms: u64) -> String {
    let exposure = |exposure: Exposure, what: &str| {
        let so_far = if exposure.since_ms.is_some() { " so far" } else { "" };
        let (count, time) = (ranges(exposure.ranges), span(exposure.total_ms(now_ms)));
        (exposure.ranges > 0).then(|| format!("{count} {what} for {time}{so_far}."))
    };
    let cost = "Across shards, scripts, transactions and commands on several keys take many times the CPU, unless their \
                keys share a key group or a hash tag.";
    let parts = [
        incident.spread.is_some().then(|| cost.to_owned()),
        exposure(incident.unserved, "without a head"),
        exposure(incident.under_replicated, "short of copies"),
        (incident.leaderless_ms > 0).then(|| format!("No commander for {}.", span(incident.leaderless_ms))),
    ];
    sentences(parts.into_iter().flatten().collect(), "Every range kept its head and its copies.")
}

/// `unhealthy` are the subjects that still report their fault.
pub(super) fn repair(incident: &Incident, unhealthy: &[&Subject]) -> String {
    let mut parts = Vec::new();
    match (incident.is_failure(), incident.copies_elsewhere, incident.copies) {
        (true, 0, _) | (false, _, 0) => {}
        (true, count, _) => parts.push(format!("{} rebuilt on other nodes.", copies(count))),
        (false, _, count) => parts.push(format!("{} made.", copies(count))),
    }
    parts.extend(grouped(incident.subjects.iter(), ending).into_iter().map(|text| text + "."));
    let away: Vec<&Subject> = incident.subjects.iter().filter(|it| it.is_away()).collect();
    if !away.is_empty() {
        parts.push(format!("{} {} still away.", names(&away), if away.len() == 1 { "is" } else { "are" }));
    }
    if !unhealthy.is_empty() {
        parts.push(format!("The fault is still reported by {}.", names(unhealthy)));
    }
    if incident.unserved.since_ms.is_some() {
        parts.push("Ranges still wait for a head.".into());
    } else if incident.is_exposed() {
        parts.push("Copies are still missing.".into());
    } else if incident.lacks_drones && incident.ended_ms.is_some() {
        parts.push("The mesh was left with fewer drones than the replication factor.".into());
    }
    let otherwise = match incident.ended_ms {
        None => "Under way.",
        Some(_) if incident.subjects.iter().any(|it| it.was_commander) => "A commander was elected.",
        Some(_) if incident.is_failure() => "The fault is no longer reported.",
        Some(_) => "Finished.",
    };
    let repair = sentences(parts, otherwise);
    if incident.spread.is_some() { format!("{repair} {HOW_TO_UNDO}.") } else { repair }
}

pub(super) fn announcement_outcome(has_ended: bool) -> String {
    if has_ended { "The mesh has spread, or the reason has passed.".into() } else { format!("{HOW_TO_PREVENT}.") }
}

fn ending(subject: &Subject) -> Option<&'static str> {
    if subject.is_pending {
        return None;
    }
    Some(match subject.outcome? {
        Outcome::Up if subject.trigger == Trigger::Join => return None,
        Outcome::Up => "returned without a restart",
        Outcome::Restarted => "restarted and returned",
        Outcome::Dropped => "left the roster, dropped by an operator",
        Outcome::Expired => "left the roster after node_expiry",
        Outcome::Replaced => "returned with an empty disk, as a new node",
        Outcome::Drained => "left the roster",
        Outcome::Cancelled => "stayed, as the drain was cancelled",
    })
}

pub(super) fn undo_advice(undoable_until_ms: Option<u64>, now_ms: u64) -> String {
    match undoable_until_ms {
        Some(until_ms) => {
            format!("`keyval restore --flushed` brings them back for another {}.", span(until_ms - now_ms))
        }
        None => "Only a backup can bring them back.".into(),
    }
}

pub(super) fn data(data: Data, incident: &Incident, dictionary: &Dictionary) -> String {
    let losses = incident.losses;
    let is_all_empty =
        losses.emptied >= dictionary.ranges().count() && losses.from_older_copy + losses.from_archive == 0;
    // A drone that keeps failing loses the same ranges again, so the count alone does not tell.
    let has_hit_all = incident.is_whole_mesh
        || dictionary.is_packed()
        || dictionary.drones().all(|drone| incident.names(drone.node.id));
    if is_all_empty && has_hit_all {
        return "Every key is lost: all ranges were recreated empty. Only a backup can bring them back.".into();
    }
    let parts = [
        (losses.emptied, "recreated empty: their keys are lost."),
        (losses.from_older_copy, "continued from an older or incomplete copy: the writes that it lacks are lost."),
        (
            losses.from_archive,
            "loaded from the archive: writes of the last archive.window before the failure may be lost, or of longer if a disk was behind.",
        ),
    ];
    let parts = parts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{} {what}", ranges(*count)));
    let mut named: Vec<String> = incident.lossy_shards.iter().map(ToString::to_string).collect();
    if let Some(last) = named.get_mut(super::MAX_NAMED_SHARDS) {
        *last = "and more".into();
    }
    let shards = (!named.is_empty()).then(|| format!("Shards: {}.", named.join(", ")));
    let otherwise = match data {
        Data::Unknown => "Not known until every range has a head.",
        _ if losses.intact > 0 => "The ranges were recovered from their archives, and nothing was lost.",
        _ => "No data was lost.",
    };
    sentences(parts.chain(shards).collect(), otherwise)
}

/// One clause for each distinct phrase, with the names of the subjects that have it.
fn grouped<'a>(
    subjects: impl Iterator<Item = &'a Subject>,
    phrase_of: impl Fn(&Subject) -> Option<&'static str>,
) -> Vec<String> {
    let mut groups: Vec<(&str, Vec<&Subject>)> = Vec::new();
    for subject in subjects {
        let Some(phrase) = phrase_of(subject) else { continue };
        match groups.iter_mut().find(|(known, _)| *known == phrase) {
            Some((_, members)) => members.push(subject),
            None => groups.push((phrase, vec![subject])),
        }
    }
    groups.iter().map(|(phrase, members)| format!("{} {phrase}", names(members))).collect()
}

fn names(subjects: &[&Subject]) -> String {
    match subjects {
        [one] => one.name.clone(),
        [one, two] => format!("{} and {}", one.name, two.name),
        [one, two, three] => format!("{}, {} and {}", one.name, two.name, three.name),
        many => format!("{} nodes", many.len()),
    }
}

fn sentences(parts: Vec<String>, otherwise: &str) -> String {
    if parts.is_empty() { otherwise.into() } else { parts.join(" ") }
}

pub(super) fn counted(count: u64, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

fn ranges(count: usize) -> String {
    counted(count as u64, "range")
}

fn copies(count: usize) -> String {
    if count == 1 { "1 copy was".into() } else { format!("{count} copies were") }
}
