//! `keyval-lab chaos`: runs clients against a real mesh, injects faults, and checks the recorded history.
//!
//! Writers, readers and counters ([`workload`]) record every operation. Meanwhile one node at a time is killed, paused, cut off or
//! slowed down ([`fault`]), and the mesh must recover after each fault. At the end every key is read a last time and deleted, and the
//! history is checked for lost writes and linearizability ([`verdict`]). Further clients move amounts between accounts in different
//! ranges, and have a check of their own (`transfers`).
//!
//! The clients use only the public ports, so any mesh can be checked.

pub mod client;
pub mod fault;
pub mod history;
mod process;
pub mod proxy;
mod report;
mod target;
mod transfers;
pub mod verdict;
pub mod workload;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use rand::rngs::OsRng;
use rand::{Rng, RngCore, SeedableRng};
use rand_chacha::ChaCha8Rng;

use fault::{Fault, NodeFault};
use keyval_local::layout::fresh_name;
use keyval_local::stop::Stop;
use keyval_os::output::{complain, say};
use keyval_sim::clock::Time;
use keyval_types::time_text;
use report::{InjectedFault, Report, Run};
use target::{RECOVERY_TIMEOUT, Target};
use transfers::Transfers;
use verdict::Verdict;
use workload::{Load, Workload};

/// How long after the planned end of the run a key expires if it was not deleted.
const TTL_MARGIN: Duration = Duration::from_secs(600);

/// The pause between faults. The longest time between acknowledged writes in it is the baseline for the report.
const PAUSE_BETWEEN_FAULTS: Duration = Duration::from_millis(500);

/// How long a fault lasts, in milliseconds.
const FAULT_DURATION_MS: std::ops::Range<u64> = 100..3_000;

const ABOUT: &str = "\
By default this starts a temporary mesh with a proxy on every peer link, so that links can be cut and slowed too. With --dir it \
injects faults into the mesh that `keyval local` runs in that directory: one node at a time, and only the keyval processes listed \
in nodes.json. `keyval local` restarts killed nodes. With --at it injects no faults and only runs a bounded load on its own keys, \
which is safe next to other clients.

All keys start with chaos:<random>: and are deleted at the end. Keys left behind expire ten minutes after the planned end of the run.

Exits with 0 if no violation was found; 1 if a write was lost, the history is not linearizable, a transfer was not atomic, a key \
could not be read or the mesh did not recover; 2 for an invalid command line. Ctrl-C stops the run and checks the history so far. A second Ctrl-C exits \
immediately. Paused nodes are resumed in both cases.";

/// The command line of `keyval-lab chaos`.
#[derive(Debug, Args)]
#[command(after_long_help = ABOUT)]
pub struct Arguments {
    /// How long to run.
    #[arg(long = "for", value_name = "SPAN", default_value = "60s", value_parser = time_text::parse_duration)]
    span: Duration,
    /// Faults to inject. Defaults to all that the mesh supports.
    #[arg(long, value_name = "FAULT,...", value_delimiter = ',')]
    faults: Option<Vec<FaultArgument>>,
    /// Directory of a running `keyval local`. Supports kill and pause.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["at", "nodes", "copies"])]
    dir: Option<PathBuf>,
    /// Client address of a node in an existing mesh. Runs clients only, without faults.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["nodes", "copies"])]
    at: Option<String>,
    /// Number of nodes in the temporary mesh.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(3..=50))]
    nodes: u16,
    /// Replicas per range in the temporary mesh.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=9))]
    copies: u8,
    /// Number of writers, each with its own key. Every six writers add one reader and one counter with two clients. Defaults
    /// to 24, or 6 with --at.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    clients: Option<u16>,
    /// Number of clients that transfer amounts between accounts in different ranges, with MULTI, WATCH and scripts. One more audits
    /// the total. Defaults to 4, or 0 with --at.
    #[arg(long, value_name = "CLIENTS", value_parser = clap::value_parser!(u16).range(0..=100))]
    transfers: Option<u16>,
    /// Maximum operations per second over all clients. Defaults to 2000, or 200 with --at.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Seed that chooses the faults, their nodes and their durations. Random by default.
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,
    /// Print only the result, as JSON.
    #[arg(long)]
    json: bool,
    /// The user to log in as, instead of the default user.
    #[arg(long, env = keyval_client::USER_VARIABLE, hide_env_values = true)]
    user: Option<String>,
    /// The client password, if one is set.
    #[arg(long, env = keyval_client::password_variable(), hide_env_values = true)]
    password: Option<String>,
    #[command(flatten)]
    tls: keyval_client::TlsArguments,
}

/// A value of `--faults`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum FaultArgument {
    /// Kill a node with SIGKILL, then restart it.
    Kill,
    /// Pause a node with SIGSTOP, then resume it.
    Pause,
    /// Cut links in one or both directions, or break their connections.
    Cut,
    /// Delay traffic on links.
    Slow,
    /// Inject no faults.
    None,
}

/// Runs `keyval-lab chaos`.
pub fn run(arguments: &Arguments) -> ExitCode {
    let faults = match arguments.faults() {
        Ok(faults) => faults,
        Err(why) => {
            complain(why);
            return ExitCode::from(2);
        }
    };
    match execute(arguments, &faults) {
        Ok(report) => {
            say(if arguments.json { serde_json::to_string(&report).expect("plain data") } else { report.text() });
            if report.good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(why) => {
            if arguments.json {
                say(serde_json::json!({ "good": false, "error": why }));
            }
            complain(why);
            ExitCode::FAILURE
        }
    }
}

impl Arguments {
    /// The faults to inject. Fails if the target mesh does not support a requested one.
    fn faults(&self) -> Result<Vec<Fault>, String> {
        let supported: &[FaultArgument] = match (&self.dir, &self.at) {
            (_, Some(_)) => &[],
            (Some(_), _) => &[FaultArgument::Kill, FaultArgument::Pause],
            _ => &[FaultArgument::Kill, FaultArgument::Pause, FaultArgument::Cut, FaultArgument::Slow],
        };
        let wanted = self.faults.as_deref().unwrap_or(supported);
        let faults = wanted.iter().filter(|wanted| **wanted != FaultArgument::None);
        if let Some(other) = faults.clone().find(|wanted| !supported.contains(wanted)) {
            let why = match &self.at {
                Some(_) => "faults cannot be injected into a mesh given with --at. Omit --faults",
                None => {
                    "cutting or slowing links needs a proxy between the nodes, and a mesh given with --dir has none. Omit --dir to \
                     start a temporary mesh behind a proxy"
                }
            };
            let name = format!("{other:?}").to_lowercase();
            return Err(format!("--faults {name}: {why}"));
        }
        Ok(faults
            .map(|wanted| match wanted {
                FaultArgument::Kill => Fault::Kill,
                FaultArgument::Pause => Fault::Pause,
                FaultArgument::Cut => Fault::Cut,
                FaultArgument::Slow | FaultArgument::None => Fault::Slow,
            })
            .collect())
    }

    fn load(&self, prefix: String) -> Load {
        let (clients, rate) = if self.at.is_some() { (6, 200) } else { (24, 2_000) };
        let registers = usize::from(self.clients.unwrap_or(clients));
        let some = registers.div_ceil(6);
        let ttl = self.span + TTL_MARGIN;
        let mut load = Load { prefix, registers, readers: some, counters: some, pace: Duration::ZERO, ttl };
        load.pace = Duration::from_secs(self.all_clients(&load) as u64) / self.rate.unwrap_or(rate);
        load
    }

    fn transfer_clients(&self) -> usize {
        self.transfers.unwrap_or(if self.at.is_some() { 0 } else { 4 }).into()
    }

    /// The total number of clients: those of `load`, the transfer clients, and the one that audits their accounts.
    fn all_clients(&self, load: &Load) -> usize {
        load.clients() + self.transfer_clients() + usize::from(self.transfer_clients() > 0)
    }

    fn target(&self, name: &str, faults: &[Fault], seed: u64, stop: &Stop) -> Result<Target, String> {
        keyval_client::log_in_as(self.user.as_deref(), self.at.as_deref().unwrap_or_default());
        match (&self.dir, &self.at) {
            (Some(dir), _) => {
                self.tls.connect_locally()?;
                Target::of_dir(dir, keyval_client::password_or_file(self.password.as_deref())?, faults, stop)
            }
            (_, Some(at)) => {
                let endpoint = self.tls.connect_to(at, self.password.as_deref())?;
                Target::at(&endpoint.address, endpoint.password)
            }
            _ => {
                let folder = std::env::temp_dir().join(format!("keyval-chaos-{name}"));
                self.tls.connect_locally()?;
                Target::temporary(self.nodes, self.copies, &self.tls.node_settings()?, folder, seed, stop)
            }
        }
    }
}

/// The output during a run: lines on stdout, and a progress bar on stderr if that is a terminal.
struct Progress {
    bar: ProgressBar,
    quiet: bool,
}

impl Progress {
    fn new(arguments: &Arguments) -> Self {
        let seconds = arguments.span.as_secs();
        let bar = if std::io::stderr().is_terminal() { ProgressBar::new(seconds) } else { ProgressBar::hidden() };
        let style = ProgressStyle::with_template("{bar:40} {pos}/{len} s  {msg}");
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        Self { bar, quiet: arguments.json }
    }

    fn say(&self, line: impl std::fmt::Display) {
        if !self.quiet {
            self.bar.suspend(|| say(line));
        }
    }

    fn update(&self, since: Instant, doing: &str) {
        self.bar.set_position(since.elapsed().as_secs());
        self.bar.set_message(doing.to_owned());
    }
}

fn execute(arguments: &Arguments, faults: &[Fault]) -> Result<Report, String> {
    let stop = Stop::listen(process::undo_faults)?;
    let name = fresh_name();
    let seed = arguments.seed.unwrap_or_else(|| u64::from(OsRng.next_u32()));
    let progress = Progress::new(arguments);
    progress.bar.set_message("waiting for the mesh");
    progress.bar.tick();
    let mut target = arguments.target(&name, faults, seed, &stop)?;
    let load = arguments.load(format!("chaos:{name}"));
    let (slot_map, warning) = target.slot_map();
    let start = |clients| Transfers::start(target.client_ports(), &load, clients);
    let (transfers, trouble) = match Some(arguments.transfer_clients()).filter(|clients| *clients > 0).map(start) {
        Some(Err(why)) => (None, Some(why)),
        started => (started.and_then(Result::ok), None),
    };
    let (workload, clients) = (Workload::start(slot_map, &load), arguments.all_clients(&load));
    progress.say(format_args!("{}; {clients} clients, keys {}:*, seed {seed}", target.describe(), load.prefix));
    warning.iter().for_each(|warning| progress.say(warning));

    let mut run = Run {
        mesh: target.describe(),
        keys: load.prefix,
        seed,
        lasted: Duration::ZERO,
        faults: Vec::new(),
        calm_gap: Duration::ZERO,
        trouble: None,
        interrupted: false,
        transfers: None,
    };
    let began = Instant::now();
    let random = ChaCha8Rng::seed_from_u64(seed);
    let mut injector = Injector {
        faults,
        remaining: Vec::new(),
        random,
        stop: &stop,
        progress: &progress,
        transfers: transfers.as_ref(),
    };
    run.trouble = trouble.or_else(|| injector.run(arguments.span, &mut target, &workload, &mut run).err());
    run.lasted = began.elapsed();
    run.interrupted = stop.is_requested();
    progress.bar.set_message("reading every key a last time");
    let history = workload.finish();
    run.transfers = transfers.map(Transfers::finish);
    progress.bar.finish_and_clear();
    let verdict = Verdict::of(&history);
    let report = Report::new(run, history.counts(), verdict, history.left);
    if let Some(folder) = target.folder().filter(|_| !report.good) {
        complain(format_args!("logs are in {folder}"));
    }
    target.end(report.good);
    Ok(report)
}

/// Injects one fault at a time, and waits for the mesh to recover after each.
struct Injector<'a> {
    faults: &'a [Fault],
    /// The faults that have not been injected since this list was last refilled, so that each occurs once before any repeats.
    remaining: Vec<NodeFault>,
    random: ChaCha8Rng,
    stop: &'a Stop,
    progress: &'a Progress,
    transfers: Option<&'a Transfers>,
}

impl Injector<'_> {
    /// Injects faults for `span`. An error means that the mesh failed the test.
    fn run(&mut self, span: Duration, target: &mut Target, workload: &Workload, run: &mut Run) -> Result<(), String> {
        until_written_after(workload, Time(0), self.stop)?;
        let began = Instant::now();
        while began.elapsed() < span && !self.stop.is_requested() {
            self.progress.update(began, "");
            self.stop.wait(PAUSE_BETWEEN_FAULTS.min(span.saturating_sub(began.elapsed())));
            if !self.faults.is_empty() && !self.stop.is_requested() && began.elapsed() < span {
                let calm = workload.take_longest_gap().map_or(Duration::ZERO, |(gap, _)| gap);
                run.calm_gap = run.calm_gap.max(calm);
                let injected = self.inject(target, workload, began)?;
                self.progress.say(injected.line());
                run.faults.push(injected);
            }
        }
        let calm = workload.take_longest_gap().map_or(Duration::ZERO, |(gap, _)| gap);
        run.calm_gap = run.calm_gap.max(calm);
        Ok(())
    }

    fn inject(&mut self, target: &mut Target, workload: &Workload, began: Instant) -> Result<InjectedFault, String> {
        if self.remaining.is_empty() {
            self.remaining = NodeFault::ALL.into_iter().filter(|harm| self.faults.contains(&harm.fault())).collect();
        }
        let harm = self.remaining.swap_remove(self.random.gen_range(0..self.remaining.len()));
        let nodes = target.nodes.len();
        let victim = self.random.gen_range(0..nodes);
        let other = (victim + self.random.gen_range(1..nodes.max(2))) % nodes;
        let span = Duration::from_millis(self.random.gen_range(FAULT_DURATION_MS));
        let node = target.nodes[victim].name.clone();
        self.progress.update(began, &format!("{node} {}", harm.description()));

        let (start, at) = (Instant::now(), workload.now());
        target.inject(harm, (victim, other), span, &mut self.random, self.stop)?;
        let lasted = start.elapsed();
        self.progress.update(began, "waiting for the mesh to recover");
        target
            .until_healthy(None)
            .map_err(|why| format!("{node} {} for {:.1} s: {why}", harm.description(), lasted.as_secs_f64()))?;
        let healthy_after = start.elapsed();
        // Wait until every key has accepted a write again, so that the whole outage is measured.
        until_written_after(workload, at + lasted, self.stop)?;
        let is_unlocked = || self.transfers.is_none_or(|transfers| transfers.is_audited_since(start + lasted));
        if !workload::try_until(Instant::now() + RECOVERY_TIMEOUT, is_unlocked) {
            return Err(format!(
                "an account stayed locked for {} s after {node} {}",
                RECOVERY_TIMEOUT.as_secs(),
                harm.description()
            ));
        }
        let (gap, key) = workload.take_longest_gap().unwrap_or((Duration::ZERO, ""));
        Ok(InjectedFault {
            at_s: at.since(Time(0)).as_secs_f64(),
            fault: harm.fault(),
            harm,
            node,
            lasted_s: lasted.as_secs_f64(),
            gap_s: gap.as_secs_f64(),
            key: key.to_owned(),
            well_after_s: healthy_after.as_secs_f64(),
        })
    }
}

/// Waits until every register has had a write acknowledged after `at`.
fn until_written_after(workload: &Workload, at: Time, stop: &Stop) -> Result<(), String> {
    let start = Instant::now();
    loop {
        let late = workload.unwritten_after(at);
        match late.first() {
            Some(key) if start.elapsed() > RECOVERY_TIMEOUT => {
                let (count, seconds) = (late.len(), RECOVERY_TIMEOUT.as_secs());
                return Err(format!("{count} keys accepted no writes for {seconds} s, including {key}"));
            }
            Some(_) if stop.is_requested() && at == Time(0) => return Ok(()),
            Some(_) => std::thread::sleep(Duration::from_millis(10)), // polling interval
            None => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        chaos: Arguments,
    }

    fn read(arguments: &str) -> Arguments {
        Line::parse_from(["chaos"].into_iter().chain(arguments.split_whitespace())).chaos
    }

    #[test]
    fn only_faults_that_the_target_supports_are_accepted() {
        use Fault::{Cut, Kill, Pause, Slow};
        assert_eq!(read("").faults().unwrap(), [Kill, Pause, Cut, Slow]);
        assert_eq!(read("--faults slow,kill").faults().unwrap(), [Slow, Kill]);
        assert_eq!(read("--faults none").faults().unwrap(), []);
        assert_eq!(read("--dir d").faults().unwrap(), [Kill, Pause]);
        assert_eq!(read("--at h:1").faults().unwrap(), []);
        let why = read("--dir d --faults cut").faults().unwrap_err();
        assert!(why.starts_with("--faults cut: ") && why.contains("Omit --dir"), "{why}");
        assert!(read("--at h:1 --faults kill").faults().unwrap_err().contains("--at"));
    }

    #[test]
    fn load_is_bounded() {
        let load = read("--at h:1").load("p".into());
        assert_eq!((load.registers, load.readers, load.counters, load.clients()), (6, 1, 1, 9));
        assert_eq!(load.pace, Duration::from_millis(45));
        let load = read("--rate 10 --clients 1 --transfers 0 --for 5s").load("p".into());
        assert_eq!((load.clients(), load.pace, load.ttl.as_secs()), (4, Duration::from_millis(400), 605));
        assert_eq!(read("--rate 10 --clients 1").load("p".into()).pace, Duration::from_millis(900));
    }
}
