//! Decides from a node's counters when its clients suffer, and what to report of that.
//!
//! Each symptom has at most one *episode* at a time. An episode that does not reach its threshold
//! soon is forgotten. Any other is reported then, every minute, and once it has been quiet for a while.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use keyval_messages::node::report::{Disturbance, Offender, Symptom, Worst};
use keyval_messages::status::Problem;
use keyval_types::NodeId;

use super::alarms::Alarms;

pub(super) const UPDATE_INTERVAL_MS: u64 = 60_000;

/// An episode must reach its threshold within this time, and ends after as much quiet.
const WINDOW_MS: u64 = 10_000;

/// The commands that a pause has held end just after it.
const PAUSE_AFTERMATH_MS: u64 = 2_000;

/// The thresholds.
const MIN_PAUSE_MS: u64 = 3_000;
const MIN_ERRORS: u64 = 100;
const MIN_SLOW_US: u64 = 1_000_000;

/// Errors count while they exceed this multiple of their average over about five minutes.
const BURST_FACTOR: f64 = 4.0;
const AVERAGE_WEIGHT: f64 = 1.0 / 300.0;

/// Clients provoke these errors in normal operation.
const ROUTINE_ERRORS: [&str; 5] = ["MOVED", "ASK", "NOSCRIPT", "BUSYGROUP", "UNBLOCKED"];

/// How many offenders of each kind are reported, and how many are counted.
const REPORTED_OFFENDERS: usize = 3;
const COUNTED_OFFENDERS: usize = 256;

/// What a node has seen since the last reading, about a second ago.
#[derive(Clone, Debug, Default)]
pub struct Reading {
    /// The Unix time.
    pub wall_ms: u64,
    /// The error replies since the node started, by code.
    pub errors: BTreeMap<String, u64>,
    /// What holds the clients now, if anything.
    pub pause: Option<&'static str>,
    /// For how long the process has not run.
    pub frozen_ms: u64,
    /// The command that has begun a pause.
    pub pauser: Option<Sample>,
    /// The number of slow commands.
    pub slow_count: u64,
    /// Some of them.
    pub slow: Vec<Sample>,
    /// Some of the commands that were refused for memory or permissions.
    pub refused: Vec<Sample>,
    /// Some of those that failed otherwise.
    pub failed: Vec<Sample>,
    /// The alarming problems in the node's status, each with whether an incident explains it already.
    pub problems: Vec<(Problem, bool)>,
    /// Whether the node is the commander.
    pub is_commander: bool,
}

/// One command. The names are shortened and escaped.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    /// Its name.
    pub command: String,
    /// Its first key.
    pub key: Option<String>,
    /// Its client.
    pub client: String,
    /// Zero if it only failed.
    pub duration_us: u64,
}

/// One node's detector.
#[derive(Debug)]
pub struct Detector {
    node: NodeId,
    next_number: u64,
    errors: BTreeMap<String, u64>,
    average_errors: f64,
    /// A pause may begin a reading later than its command.
    earlier_pauser: Option<Sample>,
    episodes: BTreeMap<Symptom, Episode>,
    alarms: Alarms,
}

#[derive(Debug, Default)]
struct Episode {
    began_ms: u64,
    last_ms: u64,
    reported_ms: Option<u64>,
    count: u64,
    total_us: u64,
    details: BTreeMap<String, u64>,
    /// The commands, the keys and the clients.
    offenders: [Vec<Offender>; 3],
}

/// Adds up the offenders of the same name, and returns the worst.
pub(super) fn rank(offenders: impl Iterator<Item = Offender>) -> Vec<Offender> {
    worst_of(offenders, REPORTED_OFFENDERS)
}

fn worst_of(offenders: impl Iterator<Item = Offender>, count: usize) -> Vec<Offender> {
    let mut sums: BTreeMap<String, (u64, u64)> = BTreeMap::new();
    for offender in offenders {
        let sum = sums.entry(offender.name).or_default();
        *sum = (sum.0.saturating_add(offender.count), sum.1.saturating_add(offender.total_us));
    }
    let mut ranked: Vec<_> =
        sums.into_iter().map(|(name, (count, total_us))| Offender { name, count, total_us }).collect();
    ranked.sort_by_key(|offender| Reverse((offender.total_us, offender.count)));
    ranked.truncate(count);
    ranked
}

impl Episode {
    fn add_samples<'a>(&mut self, samples: impl Iterator<Item = &'a Sample> + Clone) {
        let names: [fn(&Sample) -> Option<&String>; 3] =
            [|it| Some(&it.command), |it| it.key.as_ref(), |it| Some(&it.client)];
        for (offenders, name_of) in self.offenders.iter_mut().zip(names) {
            let offender =
                |it: &Sample| Some(Offender { name: name_of(it)?.clone(), count: 1, total_us: it.duration_us });
            *offenders = worst_of(offenders.drain(..).chain(samples.clone().filter_map(offender)), COUNTED_OFFENDERS);
        }
        self.total_us += samples.map(|sample| sample.duration_us).sum::<u64>();
    }

    fn add_count(&mut self, detail: &str, count: u64) {
        self.count += count;
        *self.details.entry(detail.to_owned()).or_default() += count;
    }

    fn has_reached_threshold(&self, symptom: Symptom) -> bool {
        match symptom {
            Symptom::Memory | Symptom::Problem | Symptom::Flush => true,
            Symptom::Pause => self.last_ms.saturating_sub(self.began_ms) >= MIN_PAUSE_MS,
            Symptom::Errors => self.count >= MIN_ERRORS,
            Symptom::Latency => self.total_us >= MIN_SLOW_US,
        }
    }
}

impl Detector {
    /// The detector of a process that starts at this Unix time.
    pub fn new(node: NodeId, wall_ms: u64) -> Self {
        Self {
            node,
            next_number: wall_ms,
            errors: BTreeMap::new(),
            average_errors: 0.0,
            earlier_pauser: None,
            episodes: BTreeMap::new(),
            alarms: Alarms::new(node),
        }
    }

    /// Takes a reading, and returns the reports that are due.
    pub fn step(&mut self, reading: Reading) -> Vec<Disturbance> {
        let now_ms = reading.wall_ms;
        let mut reports = self.alarms.step(&reading);
        self.watch_pauses(&reading);
        self.watch_errors(&reading);
        if let Some(pause) = self.episodes.get_mut(&Symptom::Pause) {
            pause.add_samples(reading.slow.iter().chain(&reading.failed));
        } else if reading.slow_count > 0 {
            let longest_ms = reading.slow.iter().map(|sample| sample.duration_us / 1000).max().unwrap_or(0);
            let episode = self.episode(Symptom::Latency, now_ms.saturating_sub(longest_ms), now_ms);
            episode.count += reading.slow_count;
            episode.add_samples(reading.slow.iter());
        }
        self.errors = reading.errors;
        self.earlier_pauser = reading.pauser;
        let symptoms: Vec<Symptom> = self.episodes.keys().copied().collect();
        reports.extend(symptoms.into_iter().filter_map(|symptom| self.report(symptom, now_ms)));
        for report in &mut reports {
            self.next_number += 1;
            report.number = self.next_number;
        }
        reports
    }

    fn episode(&mut self, symptom: Symptom, began_ms: u64, now_ms: u64) -> &mut Episode {
        let episode = self.episodes.entry(symptom).or_insert_with(|| Episode { began_ms, ..Episode::default() });
        episode.last_ms = now_ms;
        episode
    }

    fn watch_pauses(&mut self, reading: &Reading) {
        let frozen = (reading.frozen_ms >= MIN_PAUSE_MS).then_some("a freeze of the process or its host");
        let Some(cause) = frozen.or(reading.pause) else { return };
        let earlier = self.earlier_pauser.take().filter(|_| !self.episodes.contains_key(&Symptom::Pause));
        let episode = self.episode(Symptom::Pause, reading.wall_ms.saturating_sub(reading.frozen_ms), reading.wall_ms);
        episode.add_count(cause, 1);
        episode.add_samples(reading.pauser.iter().chain(&earlier));
    }

    fn watch_errors(&mut self, reading: &Reading) {
        let added =
            |(code, count): (&String, &u64)| (code.clone(), count.saturating_sub(*self.errors.get(code).unwrap_or(&0)));
        let mut errors: BTreeMap<String, u64> = reading.errors.iter().map(added).collect();
        errors.retain(|code, count| *count > 0 && !ROUTINE_ERRORS.contains(&code.as_str()));
        let out_of_memory = errors.remove("OOM");
        if let Some(count) = out_of_memory {
            let episode = self.episode(Symptom::Memory, reading.wall_ms, reading.wall_ms);
            episode.add_count("OOM", count);
            episode.add_samples(reading.refused.iter());
        }
        let total = errors.values().sum::<u64>() as f64;
        if total > BURST_FACTOR * self.average_errors && !self.episodes.contains_key(&Symptom::Pause) {
            let episode = self.episode(Symptom::Errors, reading.wall_ms, reading.wall_ms);
            errors.iter().for_each(|(code, count)| episode.add_count(code, *count));
            episode
                .add_samples(reading.failed.iter().chain(reading.refused.iter().filter(|_| out_of_memory.is_none())));
        }
        self.average_errors += AVERAGE_WEIGHT * (total - self.average_errors);
    }

    fn report(&mut self, symptom: Symptom, now_ms: u64) -> Option<Disturbance> {
        let episode = self.episodes.get_mut(&symptom)?;
        let quiet_ms = if symptom == Symptom::Pause { PAUSE_AFTERMATH_MS } else { WINDOW_MS };
        let is_over = now_ms.abs_diff(episode.last_ms) > quiet_ms;
        if !episode.has_reached_threshold(symptom) {
            // Brief pauses that follow each other, as those of backups do, must not add up.
            let has_resumed = symptom == Symptom::Pause && episode.last_ms != now_ms;
            if is_over || has_resumed || now_ms.abs_diff(episode.began_ms) > WINDOW_MS {
                self.episodes.remove(&symptom);
            }
            return None;
        }
        if !is_over && episode.reported_ms.is_some_and(|ms| now_ms.abs_diff(ms) < UPDATE_INTERVAL_MS) {
            return None;
        }
        episode.reported_ms = Some(now_ms);
        let [commands, keys, clients] = episode.offenders.each_ref().map(|all| rank(all.iter().cloned()));
        let report = Disturbance {
            node: self.node,
            number: 0,
            symptom,
            began_ms: episode.began_ms,
            last_ms: episode.last_ms,
            is_over,
            count: episode.count,
            detail: episode
                .details
                .iter()
                .max_by_key(|(_, count)| **count)
                .map(|(it, _)| it.clone())
                .unwrap_or_default(),
            worst: Worst { commands, keys, clients },
            problem: None,
            undoable_until_ms: None,
        };
        self.episodes.retain(|other, _| *other != symptom || !is_over);
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reports of an hour in which `fill` describes each second.
    fn reports(mut fill: impl FnMut(u64, &mut Reading)) -> Vec<(Symptom, bool, u64)> {
        let mut detector = Detector::new(NodeId(1), 0);
        let step = |second: u64| {
            let mut reading = Reading { wall_ms: second * 1000, ..Reading::default() };
            fill(second, &mut reading);
            detector.step(reading)
        };
        (1..3600).flat_map(step).map(|report| (report.symptom, report.is_over, report.count)).collect()
    }

    #[test]
    fn steady_errors_routine_errors_brief_pauses_and_rare_slow_commands_are_no_disturbance() {
        let quiet = reports(|second, reading| {
            reading.errors = [("ERR".into(), second * 5), ("MOVED".into(), second * second)].into();
            reading.pause = (second % 2 == 0).then_some("MESH PAUSE");
            if second % 5 == 0 {
                reading.slow_count = 1;
                reading.slow.push(Sample { duration_us: 200_000, ..Sample::default() });
            }
        });
        assert_eq!(quiet, []);
    }

    #[test]
    fn a_burst_is_reported_at_its_start_and_at_its_end() {
        let burst = reports(|second, reading| {
            reading.errors =
                [("ERR".into(), second * 5), ("WRONGTYPE".into(), (second.clamp(1000, 1003) - 1000) * 400)].into();
        });
        assert_eq!(burst, [(Symptom::Errors, false, 405), (Symptom::Errors, true, 1215)]);
    }

    #[test]
    fn errors_that_go_on_for_good_become_the_norm() {
        let lasting = reports(|second, reading| reading.errors = [("ERR".into(), second * 500)].into());
        assert!(lasting.len() <= 4 && lasting.last().is_some_and(|(_, is_over, _)| *is_over), "{lasting:?}");
    }
}
