//! Measures how long writes stall after a node is killed, by running `keyval chaos`.

use std::process::{Command, Stdio};

use serde::Deserialize;

use super::results::{Failover, Results};
use super::stage::Stage;

/// What of chaos's outcome is of interest here.
#[derive(Deserialize)]
struct Outcome {
    good: bool,
    #[serde(default)]
    faults: Vec<Failover>,
}

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let seconds = if stage.quick { "6s" } else { "60s" };
    stage.progress(format_args!("killing one of three nodes at a time for {seconds}"))?;
    let failed = |error| format!("keyval chaos: {error}");
    let me = std::env::current_exe().map_err(failed)?;
    let said = Command::new(&me)
        .args(["bench", "tied", &std::process::id().to_string(), "--"])
        .arg(&me)
        .env("KEYVAL__ARCHIVE__MODE", "off")
        .args(["chaos", "--for", seconds, "--faults", "kill", "--nodes", "3", "--copies", "2", "--seed", "1", "--json"])
        .stdin(Stdio::null())
        .output()
        .map_err(failed)?;
    let text = String::from_utf8_lossy(&said.stdout);
    let outcome: Outcome = serde_json::from_str(&text).map_err(|error| format!("keyval chaos: {error}: {text}"))?;
    if !outcome.good {
        return Err(format!("keyval chaos found a violation: {text}"));
    }
    let gaps: Vec<String> = outcome.faults.iter().map(|fault| format!("{:.2}", fault.gap_s)).collect();
    stage.say(format_args!("write stalls after kill -9, in seconds: {}", gaps.join(", ")));
    results.failovers.extend(outcome.faults);
    Ok(())
}
