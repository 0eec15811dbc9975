//! The `keyval-lab` binary: the simulator, the chaos tests and the benchmarks.

mod sim;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// The simulator runs the code of a node, so it has a node's allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Tests and measures keyval.
#[derive(Debug, Parser)]
#[command(name = "keyval-lab", version, max_term_width = 110)]
struct Arguments {
    /// The binary that runs the nodes [default: the keyval beside this program]
    #[arg(long, value_name = "PATH", global = true)]
    keyval: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a mesh in the deterministic simulator.
    Sim(sim::Arguments),
    /// Inject faults into a real mesh under load, and check the replies that clients received.
    Chaos(keyval_chaos::Arguments),
    /// Measure keyval's speed and resource use, and compare them with other servers.
    Bench(keyval_bench::Arguments),
}

fn main() -> ExitCode {
    let Arguments { keyval, command } = Arguments::parse();
    let beside = || std::env::current_exe().unwrap_or_default().with_file_name("keyval");
    keyval_local::nodes::set_program(keyval.unwrap_or_else(beside));
    match command {
        Command::Sim(arguments) => sim::run(arguments),
        Command::Chaos(arguments) => keyval_chaos::run(&arguments),
        Command::Bench(arguments) => keyval_bench::run(&arguments),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn documented_command_lines_parse_and_invalid_ones_do_not() {
        Arguments::command().debug_assert();
        let parse = |line: &str| Arguments::try_parse_from(std::iter::once("keyval-lab").chain(line.split(' ')));
        for line in [
            "chaos",
            "chaos --for 5m --faults kill,pause,cut,slow --nodes 3 --copies 3 --seed 7 --json",
            "chaos --dir d --faults kill",
            "chaos --at 127.0.0.1:6235 --clients 3 --rate 50",
            "bench run --keyval target/dist/release/keyval",
            "bench run compare echo --quick --filter GET --rounds 7 --seconds 0.5 --out f.json",
            "bench report a.json b.json --into docs",
        ] {
            parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
        assert!(parse("chaos --dir d --at h:1").is_err());
    }
}
