//! `keyval-lab sim shrink`: finds the smallest run in which a seed still breaks the same rule.
//!
//! A failure after ten minutes of twenty kinds of fault is hard to debug. So the search shortens the run, then removes fault
//! kinds one by one, fault sites, clients and nodes. It keeps each reduction that still breaks the rule. Every attempt runs in a
//! child process, because a failed assertion may abort it.

use std::process::{Command, ExitCode, Stdio};

use clap::Args;
use keyval_os::output;
use keyval_sim::swarm::{Fault, all_faults, max_initial_nodes};

use super::MeshArgs;

/// Arguments of `keyval-lab sim shrink`.
#[derive(Debug, Args)]
pub struct ShrinkArgs {
    /// The seed to shrink
    seed: u64,
    #[command(flatten)]
    mesh: MeshArgs,
}

pub(super) fn shrink(args: &ShrinkArgs) -> ExitCode {
    match shrink_and_print(args.seed, &args.mesh) {
        true => ExitCode::FAILURE,
        false => {
            output::say(format_args!("seed {} breaks no rule", args.seed));
            ExitCode::SUCCESS
        }
    }
}

/// Shrinks a seed and prints the smallest run. Returns false if the seed breaks no rule.
pub(super) fn shrink_and_print(seed: u64, mesh: &MeshArgs) -> bool {
    let Some(first) = Failure::reproduce(seed, mesh) else { return false };
    let mut search = Search { seed, rule: first.rule.clone(), mesh: mesh.clone(), tries: 1 };
    search.shorten(&first);
    search.remove_faults();
    search.remove_sites();
    // With fewer faults, the violation may occur earlier.
    if let Some(broken) = search.broken() {
        search.shorten(&broken);
    }
    search.remove_clients();
    search.remove_nodes();
    let Search { tries, rule, mesh, .. } = &search;
    output::say(format_args!("smallest of {tries} tries that breaks {rule}: {}", mesh.replay_command(seed)));
    true
}

/// The violation that an attempt reported.
struct Failure {
    rule: String,
    /// The simulated time in seconds, or `None` if the process aborted before reporting it.
    at: Option<f64>,
}

impl Failure {
    /// Runs the seed with these options in a child process, and parses its violation, if any.
    fn reproduce(seed: u64, mesh: &MeshArgs) -> Option<Self> {
        let program = std::env::current_exe().ok()?;
        let mut command = Command::new(program);
        command
            .args(["sim", "run", "--no-shrink", "--threads", "1", "--seeds", &seed.to_string()])
            .args(mesh.to_args());
        let output = command.stdin(Stdio::null()).output().ok()?;
        if output.status.success() {
            return None;
        }
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text);
        let line = text.lines().find_map(|line| line.split_once(" breaks a rule: ")).map(|(_, line)| line)?;
        let mut words = line.split([' ', ':']);
        let first = words.next()?;
        match first.strip_suffix('s').and_then(|at| at.parse().ok()) {
            Some(at) => Some(Self { rule: words.next()?.to_owned(), at: Some(at) }),
            None => Some(Self { rule: first.to_owned(), at: None }),
        }
    }
}

/// The state of the search. `mesh` holds the smallest options so far that break `rule`.
struct Search {
    seed: u64,
    rule: String,
    mesh: MeshArgs,
    tries: usize,
}

impl Search {
    fn broken(&mut self) -> Option<Failure> {
        self.tries += 1;
        Failure::reproduce(self.seed, &self.mesh).filter(|broken| broken.rule == self.rule)
    }

    /// Applies `change` to the options, and keeps it only if the rule still breaks. Returns whether it was kept.
    fn attempt(&mut self, change: impl FnOnce(&mut MeshArgs)) -> bool {
        let before = self.mesh.clone();
        change(&mut self.mesh);
        let still_fails = self.broken().is_some();
        if !still_fails {
            self.mesh = before;
        }
        still_fails
    }

    /// Cuts the run off at the time of the violation, then halves it for as long as the rule still breaks.
    fn shorten(&mut self, broken: &Failure) {
        if let Some(minutes) = broken.at.map(|at| (at / 6.0).ceil() / 10.0).filter(|at| *at < self.mesh.minutes) {
            self.attempt(|mesh| mesh.minutes = minutes);
        }
        while self.mesh.minutes > 0.2 && self.attempt(|mesh| mesh.minutes = (mesh.minutes * 5.0).floor() / 10.0) {}
    }

    fn remove_faults(&mut self) {
        let mut known: Vec<Fault> = self.mesh.faults.clone().unwrap_or_else(|| all_faults().collect());
        let mut index = 0;
        while index < known.len() {
            let remaining: Vec<Fault> = known.iter().copied().filter(|harm| *harm != known[index]).collect();
            if self.attempt(|mesh| mesh.faults = Some(remaining.clone())) { known = remaining } else { index += 1 }
        }
    }

    fn remove_sites(&mut self) {
        if !self.mesh.no_sites {
            self.attempt(|mesh| mesh.no_sites = true);
        }
    }

    fn remove_clients(&mut self) {
        while self.mesh.clients > 1 && self.attempt(|mesh| mesh.clients -= 1) {}
    }

    fn remove_nodes(&mut self) {
        let most = self.mesh.nodes.unwrap_or_else(max_initial_nodes);
        for nodes in 1..most {
            if self.attempt(|mesh| mesh.nodes = Some(nodes)) {
                return;
            }
        }
    }
}
