//! `keyval-lab sim`: runs scenarios and random seeds against the production state machines, in the deterministic simulator.
//!
//! `run` runs many seeds and `replay` repeats one. `shrink` minimises a failing run. `run_scenario` runs a scenario file, `shell` runs
//! scenario commands interactively, and `trace` draws the messages of a run.

#[cfg(feature = "planted")]
mod planted_bugs;
mod run;
mod shell;
mod shrink;
mod tally;
mod trace;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use keyval_os::output::{self};
use keyval_sim::script;
use keyval_sim::swarm::{Fault, Options, Outcome, run_seed, run_seed_under_memory_pressure};
use keyval_sim::trace::TraceLevel;

/// Run a mesh in the deterministic simulator
#[derive(Debug, Args)]
pub struct Arguments {
    /// The simulator command.
    #[command(subcommand)]
    pub what: What,
}

/// The subcommands of `keyval-lab sim`.
#[derive(Debug, Subcommand)]
pub enum What {
    /// Run seeds under all checkers; shrinks a seed that breaks a rule and exits with 1
    Run(run::RunArgs),
    /// Replay one seed and print its events
    Replay(ReplayArgs),
    /// Find the shortest run, with the fewest nodes and faults, in which a seed breaks the same rule
    Shrink(shrink::ShrinkArgs),
    /// Run a scenario file and print it with its output
    Story(StoryArgs),
    /// Run scenario commands interactively; `help` lists them
    Shell,
    /// Draw the messages of a seed or scenario as a sequence diagram
    Trace(trace::TraceArgs),
    /// List the bugs that can be planted
    #[cfg(feature = "planted")]
    Plants,
    /// Plant each bug, run seeds until it is detected, and print a table; exits with 1 if a bug is not detected
    #[cfg(feature = "planted")]
    Teeth(planted_bugs::TeethArgs),
}

/// Arguments of `keyval-lab sim story`.
#[derive(Debug, Args)]
pub struct StoryArgs {
    /// The scenario file
    pub file: PathBuf,
    /// Replace the file's recorded output instead of printing it
    #[arg(long)]
    pub record: bool,
}

/// Arguments of `keyval-lab sim replay`.
#[derive(Debug, Args)]
pub struct ReplayArgs {
    /// The seed to replay
    pub seed: u64,
    #[command(flatten)]
    mesh: MeshArgs,
    /// Print every event and every message
    #[arg(long)]
    pub trace: bool,
}

/// Options of a simulation run.
#[derive(Clone, Debug, Args)]
pub struct MeshArgs {
    /// Simulated minutes of fault injection per seed
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// Initial number of nodes; by default each seed picks 3 to 9
    #[arg(long)]
    nodes: Option<usize>,
    /// Number of replicas per range; by default each seed picks 1 to 3
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=9))]
    copies: Option<u8>,
    /// Number of concurrent clients; a seed that focuses on them has three times as many
    #[arg(long, default_value_t = 4)]
    clients: usize,
    /// Inject only these faults, comma-separated, as in kill,pause; by default each seed picks some of them
    #[arg(long, value_delimiter = ',')]
    faults: Option<Vec<Fault>>,
    /// Do not force rare but valid code paths to run more often
    #[arg(long)]
    no_sites: bool,
    /// Overfill every mesh with caches, under all eviction policies and changing memory rules; by default one seed in 16 does
    #[arg(long)]
    memory_pressure: bool,
    /// Plant this bug in the state machines; `keyval-lab sim plants` lists the bugs
    #[cfg(feature = "planted")]
    #[arg(long, value_name = "NAME")]
    plant: Option<keyval_faults::planted::Bug>,
}

/// Everything besides its seed that determines a run.
#[derive(Clone, Debug)]
struct RunOptions {
    options: Options,
    memory_pressure: bool,
}

impl RunOptions {
    fn run(&self, seed: u64) -> Outcome {
        match self.memory_pressure {
            true => run_seed_under_memory_pressure(seed, &self.options),
            false => run_seed(seed, &self.options),
        }
    }
}

impl MeshArgs {
    /// The simulator's options. As a side effect, this activates the planted bug, if one was requested.
    fn options(&self, keep: TraceLevel) -> RunOptions {
        #[cfg(feature = "planted")]
        keyval_faults::planted::plant(self.plant);
        let options = Options {
            harm: Duration::from_secs_f64(self.minutes * 60.0),
            nodes: self.nodes,
            copies: self.copies,
            clients: self.clients,
            faults: self.faults.clone(),
            sites: !self.no_sites,
            keep,
        };
        RunOptions { options, memory_pressure: self.memory_pressure }
    }

    /// The command-line arguments that reproduce these options.
    fn to_args(&self) -> Vec<String> {
        let mut args = vec!["--minutes".into(), format!("{:?}", self.minutes)];
        args.extend(["--clients".into(), self.clients.to_string()]);
        args.extend(self.nodes.iter().flat_map(|nodes| ["--nodes".into(), nodes.to_string()]));
        args.extend(self.copies.iter().flat_map(|copies| ["--copies".into(), copies.to_string()]));
        if let Some(faults) = &self.faults {
            let names: Vec<String> = faults.iter().map(ToString::to_string).collect();
            let names = if names.is_empty() { vec![Fault::Peace.to_string()] } else { names };
            args.extend(["--faults".into(), names.join(",")]);
        }
        args.extend(self.no_sites.then(|| "--no-sites".into()));
        args.extend(self.memory_pressure.then(|| "--memory-pressure".into()));
        #[cfg(feature = "planted")]
        args.extend(self.plant.iter().flat_map(|bug| ["--plant".into(), bug.name().into()]));
        args
    }

    /// The command that replays a seed with these options.
    fn replay_command(&self, seed: u64) -> String {
        format!("keyval-lab sim replay {seed} {}", self.to_args().join(" "))
    }
}

/// Runs a subcommand of `keyval-lab sim`.
pub fn run(arguments: Arguments) -> ExitCode {
    match arguments.what {
        What::Run(arguments) => run::run(&arguments),
        What::Replay(arguments) => replay(&arguments),
        What::Shrink(arguments) => shrink::shrink(&arguments),
        What::Story(arguments) => run_scenario(&arguments),
        What::Shell => shell::run(),
        What::Trace(arguments) => trace::draw(&arguments),
        #[cfg(feature = "planted")]
        What::Plants => planted_bugs::list(),
        #[cfg(feature = "planted")]
        What::Teeth(arguments) => planted_bugs::run(&arguments),
    }
}

fn run_scenario(args: &StoryArgs) -> ExitCode {
    let transcript = std::fs::read_to_string(&args.file).and_then(|text| script::generate(&text));
    let done = transcript.and_then(|transcript| match args.record {
        true => std::fs::write(&args.file, transcript),
        false => write!(std::io::stdout(), "{transcript}"),
    });
    done.map_or_else(|error| report_file_error(&args.file, &error), |()| ExitCode::SUCCESS)
}

fn report_file_error(file: &Path, error: &std::io::Error) -> ExitCode {
    output::complain(format_args!("{}: {error}", file.display()));
    ExitCode::FAILURE
}

fn replay(args: &ReplayArgs) -> ExitCode {
    let keep = if args.trace { TraceLevel::All } else { TraceLevel::Told };
    let outcome = run::run_single_seed(args.seed, &args.mesh.options(keep), &args.mesh);
    let mut out = std::io::stdout().lock();
    let result = outcome.happenings.iter().try_for_each(|happening| writeln!(out, "{happening}"));
    let result = result.and_then(|()| writeln!(out, "{}", summary(&outcome)));
    match (result, &outcome.violation) {
        (Ok(()), None) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

/// Summarises a run in two lines. The digest covers every event, so two runs with the same digest are identical.
fn summary(outcome: &Outcome) -> String {
    let digest = hex::encode(outcome.digest.to_be_bytes());
    let conclusion = match &outcome.violation {
        Some(violation) => format!("breaks a rule: {violation}"),
        None => "breaks no rule".into(),
    };
    let simulated = outcome.simulated.as_secs_f64();
    format!(
        "{simulated:.1} simulated seconds, {} events, digest {digest}\nseed {} {conclusion}",
        outcome.events, outcome.seed
    )
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};
    use keyval_faults::planted::{Bug, plant_in_thread};

    use super::*;

    fn read(args: &[String]) -> MeshArgs {
        let command = MeshArgs::augment_args(Command::new("sim").no_binary_name(true));
        MeshArgs::from_arg_matches(&command.get_matches_from(args)).expect("the arguments are valid")
    }

    #[test]
    fn printed_arguments_parse_to_the_same_options() {
        let given =
            "--minutes 0.25 --clients 1 --nodes 9 --copies 2 --faults kill,power-off --no-sites --memory-pressure";
        let given: Vec<String> = given.split(' ').map(str::to_owned).collect();
        assert_eq!(read(&given).to_args(), given);
        let defaults = read(&[]);
        assert_eq!(read(&defaults.to_args()).to_args(), defaults.to_args());
        let none = MeshArgs { faults: Some(vec![]), ..defaults };
        assert_eq!(
            read(&none.to_args()).faults,
            Some(vec![Fault::Peace]),
            "an empty fault list is printed as the no-op fault"
        );
    }

    /// A quick check of the checkers, with bugs that the first few seeds expose. `make teeth` covers all planted bugs.
    #[test]
    fn planted_bugs_break_rules() {
        let options = Options { harm: Duration::from_secs(45), ..Options::default() };
        let found = [
            (Bug::VoteUnsynced, "durable_promises"),
            (Bug::EarlyAck, "acknowledged"),
            (Bug::ExpiryEverywhere, "equal_copies"),
            (Bug::ElementsNotCopied, "equal_copies"),
            (Bug::StaleIndex, "indexes"),
            (Bug::GapApplied, "assertions"),
        ];
        let is_missed = |(bug, checker): &(Bug, &str)| {
            plant_in_thread(Some(*bug));
            let is_found =
                (1..=5).any(|seed| run_seed(seed, &options).violation.is_some_and(|it| it.checker == *checker));
            plant_in_thread(None);
            !is_found
        };
        assert_eq!(found.into_iter().filter(is_missed).collect::<Vec<_>>(), []);
    }

    #[test]
    fn planted_bugs_of_eviction_break_rules_under_memory_pressure() {
        let faults = Some(vec![Fault::Peace]);
        let options = Options { harm: Duration::from_secs(15), nodes: Some(3), faults, ..Options::default() };
        for (bug, checker) in [(Bug::EvictsProtected, "protected_keys"), (Bug::ScopeUnlimited, "scope_limits")] {
            plant_in_thread(Some(bug));
            let mut violations = (1..=12).filter_map(|seed| run_seed_under_memory_pressure(seed, &options).violation);
            let is_found = violations.any(|violation| violation.checker == checker);
            plant_in_thread(None);
            assert!(is_found, "{bug:?}");
        }
    }
}
