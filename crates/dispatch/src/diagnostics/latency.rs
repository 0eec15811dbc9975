//! The subcommands of `LATENCY`.

use std::collections::BTreeMap;
use std::fmt::Write;

use bytes::Bytes;
use keyval_messages::client::Reply;

use crate::action::{CommandOutcome, ServerAction};
use crate::measurements::{CommandStats, LatencyEvent, Series};
use crate::view::{NodeStats, View};

const GRAPH_COLUMNS: usize = 80;
const GRAPH_ROWS: u64 = 4;

impl LatencyEvent {
    fn name(self) -> &'static str {
        ["command", "fast-command", "archive-sync", "journal-sync"][self as usize]
    }

    fn advice(self) -> &'static str {
        match self {
            Self::Command => {
                "SLOWLOG GET names the commands. Visit large collections in steps, and keep scripts short."
            }
            Self::FastCommand => {
                "These commands do little work, so they waited for a worker, another node or a failover. Check the CPU \
                 load, the slow logs of the other nodes, and keyval ctl status."
            }
            Self::ArchiveSync => {
                "The archive's storage is slow. With archive.mode = \"through\", every write waits for it."
            }
            Self::JournalSync => "The disk of node.data_dir is slow, which delays elections, failovers and CONFIG SET.",
        }
    }
}

fn all_series(view: &View) -> impl Iterator<Item = (LatencyEvent, &Series)> {
    view.facts.iter().flat_map(|facts| facts.latency_events.iter())
}

fn find<'a>(view: &'a View, name: &[u8]) -> Option<(LatencyEvent, &'a Series)> {
    all_series(view).find(|(event, _)| event.name().as_bytes() == name)
}

fn integer(number: u64) -> Reply {
    Reply::Integer(number as i64)
}

/// LATENCY LATEST
pub(super) fn latest(view: &View) -> Reply {
    let describe = |(event, series): (LatencyEvent, &Series)| {
        let (at_s, ms) = series.samples.back().copied().unwrap_or_default();
        let numbers = [at_s, ms, series.max_ms, series.sum_ms, series.count].map(integer);
        Reply::Array(std::iter::once(Reply::text(event.name())).chain(numbers).collect())
    };
    Reply::Array(all_series(view).map(describe).collect())
}

/// LATENCY HISTORY event
pub(super) fn history(view: &View, name: &[u8]) -> Reply {
    let samples = find(view, name).into_iter().flat_map(|(_, series)| &series.samples);
    Reply::Array(samples.map(|(at_s, ms)| Reply::Array(vec![integer(*at_s), integer(*ms)])).collect())
}

/// `LATENCY RESET [event ...]`
pub(super) fn reset(view: &View, names: &[Bytes]) -> CommandOutcome {
    let is_named = |event: &LatencyEvent| names.is_empty() || names.iter().any(|name| name == event.name());
    let events: Vec<_> = all_series(view).map(|(event, _)| event).filter(is_named).collect();
    let reply = integer(events.len() as u64);
    ServerAction::ResetLatency(events).then(reply)
}

/// LATENCY GRAPH event
pub(super) fn graph(view: &View, name: &[u8]) -> Reply {
    let Some((event, series)) = find(view, name) else {
        return Reply::error(format!(
            "ERR No samples available for event '{}'",
            name[..name.len().min(128)].escape_ascii()
        ));
    };
    let samples: Vec<(u64, u64)> = series.samples.iter().copied().collect();
    let values = || samples.iter().map(|(_, ms)| *ms);
    let (low, high) = (values().min().unwrap_or(0), values().max().unwrap_or(0));
    let mut text = format!("{} - high {high} ms, low {low} ms (all time high {} ms)\n", event.name(), series.max_ms);
    text += &"-".repeat(GRAPH_COLUMNS);
    for part in samples.chunks(GRAPH_COLUMNS) {
        text.push('\n');
        let heights: Vec<u64> =
            part.iter().map(|(_, ms)| (ms - low) * (3 * GRAPH_ROWS - 1) / (high - low).max(1)).collect();
        draw_bars(&heights, &mut text);
        let ages: Vec<String> =
            part.iter().map(|(at_s, _)| age((view.now.wall_ms / 1000).saturating_sub(*at_s))).collect();
        draw_labels(&ages, &mut text);
    }
    Reply::Verbatim(text)
}

/// One column per height, which counts thirds of a row.
fn draw_bars(heights: &[u64], text: &mut String) {
    for row in (0..GRAPH_ROWS).rev() {
        let cell =
            |height: &u64| height.checked_sub(3 * row).map_or(' ', |above| ['_', 'o', '#', '|'][above.min(3) as usize]);
        text.extend(heights.iter().map(cell).chain(['\n']));
    }
}

/// Each label runs down its column.
fn draw_labels(labels: &[String], text: &mut String) {
    text.push('\n');
    for row in 0..labels.iter().map(String::len).max().unwrap_or(0) {
        text.extend(labels.iter().map(|label| label.chars().nth(row).unwrap_or(' ')).chain(['\n']));
    }
}

fn age(seconds: u64) -> String {
    let unit = [(86_400, 'd'), (3_600, 'h'), (60, 'm')].into_iter().find(|(length, _)| seconds >= *length);
    let (length, letter) = unit.unwrap_or((1, 's'));
    format!("{}{letter}", seconds / length)
}

/// LATENCY DOCTOR
pub(super) fn doctor(view: &View) -> Reply {
    let mut text = String::new();
    for (number, (event, series)) in (1..).zip(all_series(view)) {
        let (at_s, _) = series.samples.back().copied().unwrap_or_default();
        let (name, mean, ago) =
            (event.name(), series.sum_ms / series.count, age((view.now.wall_ms / 1000).saturating_sub(at_s)));
        let Series { count, max_ms, .. } = series;
        let _ = writeln!(
            text,
            "{number}. {name}: {count} latency spikes (average {mean} ms, worst {max_ms} ms), the last {ago} ago."
        );
        let _ = writeln!(text, "   {}", event.advice());
    }
    Reply::Verbatim(match view.facts.as_ref().map_or(0, |facts| facts.statistics.latency_threshold_ms) {
        _ if !text.is_empty() => text,
        0 => "Latency monitoring is off. Turn it on with CONFIG SET latency-monitor-threshold <milliseconds>.\n".into(),
        threshold => format!("No latency spike of {threshold} ms or more was observed on this node.\n"),
    })
}

/// `LATENCY HISTOGRAM [command ...]`. The name of a container stands for its subcommands.
pub(super) fn histogram(view: &View, names: &[Bytes]) -> Reply {
    let is_named = |command: &str| {
        let parent = command.split('|').next().unwrap_or(command);
        names.is_empty()
            || names.iter().any(|name| [command, parent].iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes())))
    };
    let commands = view.facts.iter().flat_map(|facts| facts.timed_commands()).filter(|(name, _)| is_named(name));
    Reply::Map(commands.map(|(name, stats)| (Reply::text(name), cumulative(stats))).collect())
}

/// The calls up to each power of two of microseconds at which their number rises.
fn cumulative(stats: &CommandStats) -> Reply {
    let (mut counts, mut calls) = (BTreeMap::new(), 0);
    for (bound_us, count) in stats.histogram.buckets() {
        calls += count;
        counts.insert(bound_us.next_power_of_two(), calls);
    }
    let buckets = counts.into_iter().map(|(bound_us, calls)| (integer(bound_us), integer(calls))).collect();
    Reply::Map(vec![(Reply::text("calls"), integer(calls)), (Reply::text("histogram_usec"), Reply::Map(buckets))])
}

impl NodeStats {
    /// The commands that have a latency histogram. None do while `latency-tracking` is off.
    pub(crate) fn timed_commands(&self) -> impl Iterator<Item = (&'static str, &CommandStats)> {
        let all = self.command_stats.iter().map(|(name, stats)| (*name, stats));
        all.filter(|(_, stats)| self.statistics.tracks_latency && stats.histogram.count() > 0)
    }
}
