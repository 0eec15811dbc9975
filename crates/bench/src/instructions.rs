//! Counts the servers' user-space instructions with `perf stat`. Unlike their CPU time, the count hardly depends on other load.
//!
//! Many virtual machines have no such counter.

use std::io::{Read, Write};
use std::process::{Command, Stdio};

use super::load::Measurement;
use super::servers::Cpu;

/// Whether `perf` is installed, and can count instructions on this machine.
pub(super) fn can_count() -> bool {
    let output = perf_stat().args(["--", "true"]).output();
    output.is_ok_and(|output| parse(&String::from_utf8_lossy(&output.stderr)).is_some())
}

/// Runs a round, and adds the instructions of `servers` per command. Both are counted over the whole round, with its warm-up.
pub(super) fn count(servers: &Cpu, round: impl FnOnce() -> Result<Measurement, String>) -> Result<Measurement, String> {
    let failed = |error: std::io::Error| format!("perf stat: {error}");
    let pids: Vec<String> = servers.0.iter().map(u32::to_string).collect();
    // perf counts while `cat` runs. An echoed byte shows that it has started, and the end of its input ends it.
    let mut perf = perf_stat().args(["--pid", &pids.join(","), "--", "cat"]).spawn().map_err(failed)?;
    let started = perf.stdin.as_mut().expect("the input is piped").write_all(b".");
    let started = started.and_then(|()| perf.stdout.as_mut().expect("the output is piped").read_exact(&mut [0]));
    let seen = started.is_ok().then(round);
    let output = perf.wait_with_output().map_err(failed)?;
    let report = String::from_utf8_lossy(&output.stderr);
    let no_count = || format!("perf stat counted no instructions: {report}");
    let seen = seen.ok_or_else(no_count)??;
    let total = parse(&report).ok_or_else(no_count)?;
    Ok(Measurement { instructions: Some(total as f64 / seen.all_commands.max(1) as f64), ..seen })
}

fn perf_stat() -> Command {
    let mut command = Command::new("perf");
    command.args(["stat", "--field-separator", ",", "--event", "instructions:u"]).env("LC_ALL", "C");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// The count in the output of `perf stat`, which has a line for each kind of core.
fn parse(report: &str) -> Option<u64> {
    let lines = report.lines().filter(|line| line.contains("instructions"));
    lines.filter_map(|line| line.split(',').next()?.parse::<u64>().ok()).reduce(u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_summed_over_the_kinds_of_cores() {
        assert_eq!(parse("1200,,instructions:u,5000,100.00,,\n"), Some(1_200));
        assert_eq!(parse("7,,cpu_core/instructions/u,1,100.00,,\n5,,cpu_atom/instructions/u,1,100.00,,\n"), Some(12));
    }

    #[test]
    fn a_machine_without_the_counter_gives_no_count() {
        assert_eq!(parse("<not supported>,,instructions:u,0,100.00,,\n"), None);
    }
}
