//! `keyval ctl top`: each node's rates, from the difference between two replies to `MESH TOP`.

use std::io::{self, IsTerminal, Write};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use keyval_client::{Client, ClientError};
use keyval_messages::activity::{Activity, LatencyBucket, NodeReport, Reports};
use keyval_os::output::{escape_controls, table};
use keyval_types::time_text;
use serde::Serialize;

use super::reports::{Missing, header, size};
use super::to_json;

const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

#[derive(Debug, Args)]
pub(super) struct Options {
    /// Time between samples, from 100ms to 1h. A bare number is seconds.
    #[arg(long, short, value_name = "DURATION", default_value = "1s", value_parser = parse_interval)]
    interval: Duration,
    /// Exit after this many samples, with 1 if a node is missing from the last. By default it runs until interrupted.
    #[arg(long, short = 'n', value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let interval = seconds.or_else(|| time_text::parse_duration(text).ok());
    let allowed = Duration::from_millis(100)..=Duration::from_secs(3600);
    interval.filter(|interval| allowed.contains(interval)).ok_or_else(|| "expected a duration from 100ms to 1h".into())
}

/// The rates of all nodes over one sampling interval.
#[derive(Debug, PartialEq, Serialize)]
struct Sample {
    wall_ms: u64,
    nodes: Vec<Rates>,
    missing: Vec<Missing>,
}

/// One node's rates over one sampling interval. A ratio or percentile is absent if there was nothing to measure.
#[derive(Debug, PartialEq, Serialize)]
struct Rates {
    name: String,
    commands_per_second: f64,
    errors_per_second: f64,
    /// The share of key lookups that found the key, from 0 to 1.
    hit_rate: Option<f64>,
    p50_us: Option<u64>,
    p99_us: Option<u64>,
    clients: u64,
    keys: u64,
    memory_used_bytes: u64,
    /// The process's CPU use, where 100 is one full core.
    cpu_percent: f64,
    bytes_in_per_second: f64,
    bytes_out_per_second: f64,
}

/// Prints a sample after each interval. Returns whether every node reported in the last one.
pub(super) fn run(
    client: &mut Client,
    options: &Options,
    json: bool,
    output: &mut dyn Write,
) -> Result<bool, ClientError> {
    let clear = if !json && options.count != Some(1) && io::stdout().is_terminal() { CLEAR_SCREEN } else { "" };
    let (mut asked, mut is_complete) = (Instant::now(), true);
    let mut previous: Reports<Activity> = client.json(&["MESH", "TOP"])?;
    for _ in 0..options.count.unwrap_or(u64::MAX) {
        thread::sleep(options.interval.saturating_sub(asked.elapsed())); // deliberate delay: the sampling interval
        asked = Instant::now();
        let current = client.json(&["MESH", "TOP"])?;
        let sample = Sample::between(&previous, &current, keyval_os::clock::wall_ms());
        let text = if json { to_json(&sample) } else { sample.render() };
        // A write fails when standard output is closed, as with a pipe into `head`. Stop quietly.
        if writeln!(output, "{clear}{}", escape_controls(&text)).and_then(|()| output.flush()).is_err() {
            break;
        }
        (previous, is_complete) = (current, sample.missing.is_empty());
    }
    Ok(is_complete)
}

impl Sample {
    fn between(previous: &Reports<Activity>, current: &Reports<Activity>, wall_ms: u64) -> Self {
        let rates = |node: &NodeReport<Activity>| {
            let now = node.report.as_ref()?;
            let before = previous.nodes.iter().find(|old| old.id == node.id).and_then(|old| old.report.as_ref());
            // If the node has restarted or has no earlier sample, its rates are measured from its start.
            let before = before.filter(|before| before.uptime_ms <= now.uptime_ms);
            Some(Rates::between(&node.name, before.unwrap_or(&Activity::default()), now))
        };
        let missing = current.nodes.iter().filter_map(Missing::of).collect();
        Self { wall_ms, nodes: current.nodes.iter().filter_map(rates).collect(), missing }
    }

    fn render(&self) -> String {
        let time = time_text::format_time(SystemTime::UNIX_EPOCH + Duration::from_millis(self.wall_ms));
        let total: f64 = self.nodes.iter().map(|node| node.commands_per_second).sum();
        let mut rows = vec![header("node cmd/s err/s hits p50 p99 clients keys memory cpu in/s out/s")];
        rows.extend(self.nodes.iter().map(Rates::row));
        let missing: String = self.missing.iter().map(|node| node.line() + "\n").collect();
        format!("{time}  {total:.0} commands/s\n{}\n{missing}", table(&rows))
    }
}

impl Rates {
    fn between(name: &str, before: &Activity, now: &Activity) -> Self {
        let seconds = (now.uptime_ms - before.uptime_ms).max(1) as f64 / 1e3;
        let increase = |counter: fn(&Activity) -> u64| counter(now).saturating_sub(counter(before)) as f64;
        let (hits, reads) = (increase(|it| it.hits), increase(|it| it.hits) + increase(|it| it.misses));
        let latency = latency_between(&before.latency, &now.latency);
        Self {
            name: name.into(),
            commands_per_second: increase(|it| it.commands) / seconds,
            errors_per_second: increase(|it| it.errors) / seconds,
            hit_rate: (reads > 0.0).then(|| hits / reads),
            p50_us: percentile(&latency, 50),
            p99_us: percentile(&latency, 99),
            clients: now.clients,
            keys: now.keys,
            memory_used_bytes: now.memory_used_bytes,
            cpu_percent: increase(|it| it.cpu_ms) / seconds / 10.0,
            bytes_in_per_second: increase(|it| it.bytes_in) / seconds,
            bytes_out_per_second: increase(|it| it.bytes_out) / seconds,
        }
    }

    fn row(&self) -> Vec<String> {
        let latency = |us: Option<u64>| us.map_or("-".into(), |us| format!("{:.3}ms", us as f64 / 1e3));
        vec![
            self.name.clone(),
            format!("{:.0}", self.commands_per_second),
            format!("{:.0}", self.errors_per_second),
            self.hit_rate.map_or("-".into(), |rate| format!("{:.1}%", rate * 100.0)),
            latency(self.p50_us),
            latency(self.p99_us),
            self.clients.to_string(),
            self.keys.to_string(),
            size(self.memory_used_bytes as f64),
            format!("{:.0}%", self.cpu_percent),
            size(self.bytes_in_per_second),
            size(self.bytes_out_per_second),
        ]
    }
}

fn latency_between(before: &[LatencyBucket], now: &[LatencyBucket]) -> Vec<LatencyBucket> {
    let earlier = |up_to_us| before.iter().find(|bucket| bucket.up_to_us == up_to_us).map_or(0, |bucket| bucket.count);
    let increase = |bucket: &LatencyBucket| bucket.count.saturating_sub(earlier(bucket.up_to_us));
    now.iter().map(|bucket| LatencyBucket { count: increase(bucket), ..*bucket }).collect()
}

/// The upper bound of the bucket that holds the percentile.
fn percentile(buckets: &[LatencyBucket], percent: u64) -> Option<u64> {
    let rank = (buckets.iter().map(|bucket| bucket.count).sum::<u64>() * percent).div_ceil(100).max(1);
    let mut seen = 0;
    let reached = buckets.iter().find(|bucket| {
        seen += bucket.count;
        seen >= rank
    });
    reached.map(|bucket| bucket.up_to_us)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reports(uptime_ms: u64, commands: u64, latency: &[(u64, u64)]) -> Reports<Activity> {
        let latency = latency.iter().map(|&(up_to_us, count)| LatencyBucket { up_to_us, count }).collect();
        let activity = Activity {
            uptime_ms,
            commands,
            hits: commands * 3 / 4,
            misses: commands / 4,
            latency,
            ..Activity::default()
        };
        Reports {
            nodes: vec![NodeReport { name: "n\x1b[2J".into(), id: "1".into(), report: Some(activity), error: None }],
        }
    }

    #[test]
    fn rates_and_percentiles_cover_only_the_interval() {
        let (before, now) =
            (reports(1000, 1000, &[(10, 1000)]), reports(3000, 1200, &[(10, 1000), (50, 197), (900, 3)]));
        let sample = Sample::between(&before, &now, 0);
        let Rates { commands_per_second, hit_rate, p50_us, p99_us, .. } = sample.nodes[0];
        assert_eq!((commands_per_second, hit_rate, p50_us, p99_us), (100.0, Some(0.75), Some(50), Some(900)));
        assert!(!sample.render().contains('\x1b'));
    }

    #[test]
    fn a_restarted_node_is_measured_from_its_start() {
        let sample = Sample::between(&reports(9000, 5000, &[]), &reports(500, 20, &[]), 0);
        assert_eq!((sample.nodes[0].commands_per_second, sample.nodes[0].p50_us), (40.0, None));
    }

    #[test]
    fn an_interval_is_seconds_or_a_duration_within_bounds() {
        assert_eq!(["0.5", "500ms"].map(parse_interval), [0, 1].map(|_| Ok(Duration::from_millis(500))));
        assert!(["0", "-1", "NaN", "1e300", "2h", ""].iter().all(|text| parse_interval(text).is_err()));
    }
}
