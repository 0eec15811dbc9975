//! The command line, with one module per subcommand.
//!
//! Results go to standard output. Errors go to standard error, in one line that begins with the program's name. The exit
//! code is 0 for success, 1 for a failure and 2 for an invalid command line.

mod dump;
mod local;
mod log;
mod manual;
mod node;

use std::process::ExitCode;
use std::sync::LazyLock;

use clap::{CommandFactory, Parser, Subcommand};
use keyval_os::output;
use keyval_tools::{backup, config, ctl, init, migrate, mirror};
use keyval_types::FeatureLevel;

/// What `--version` prints after the program's name.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} (feature level {})", env!("CARGO_PKG_VERSION"), FeatureLevel::HIGHEST));

const MANUAL: &str = "Messages name pages of the manual, such as docs/backups.md. The packages install them in /usr/share/doc/keyval (.deb) \
                      or share/doc/keyval (tarball).";

/// An in-memory key-value mesh.
#[derive(Debug, Parser)]
#[command(name = "keyval", version = VERSION.as_str(), propagate_version = true, max_term_width = 110)]
#[command(after_help = MANUAL)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one node of a mesh.
    Node(node::Arguments),
    /// Run a mesh of several nodes on this machine.
    Local(local::Arguments),
    /// Prepare the settings, secrets and certificates of a mesh on several hosts.
    Init(init::Arguments),
    /// Inspect and administer a running mesh.
    Ctl(ctl::Arguments),
    /// Restore a backup (keyval ctl backup), or a lost mesh's PostgreSQL archive, into a mesh of any size.
    Restore(backup::Arguments),
    /// Copy a running Redis or Valkey server or cluster into a mesh, and follow its writes until the cut-over.
    Migrate(migrate::Arguments),
    /// Copy a mesh into another mesh, or into a Redis or Valkey server, and keep following its writes.
    Mirror(mirror::Arguments),
    /// Show the vote, Raft log, roster and archive in a stopped node's data directory, or export its keys.
    Dump(dump::Arguments),
    /// Convert a Redis configuration to a settings file.
    Config(config::Arguments),
    /// Print a shell completion script.
    Completions(manual::CompletionsArguments),
    /// Write the manual pages of keyval and its subcommands to a directory.
    Man(manual::ManArguments),
}

/// Parses the command line and runs its subcommand.
pub fn run() -> ExitCode {
    match Arguments::parse().command {
        Command::Node(arguments) => node::run(&arguments),
        Command::Local(arguments) => local::run(&arguments),
        Command::Init(arguments) => exit_code(init::run(&arguments)),
        Command::Ctl(arguments) => ctl::run(&arguments),
        Command::Restore(arguments) => backup::run(&arguments),
        Command::Migrate(arguments) => migrate::run(&arguments),
        Command::Mirror(arguments) => mirror::run(&arguments),
        Command::Dump(arguments) => dump::run(&arguments),
        Command::Config(arguments) => exit_code(config::run(&arguments)),
        Command::Completions(arguments) => exit_code(manual::print_completions(&arguments, Arguments::command())),
        Command::Man(arguments) => exit_code(manual::write_man_pages(&arguments, Arguments::command())),
    }
}

/// Reports the error of a subcommand that failed.
fn exit_code(result: Result<(), String>) -> ExitCode {
    result.inspect_err(|error| output::complain(error)).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_does_not_contradict_itself() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn documented_command_lines_parse_and_invalid_ones_do_not() {
        for line in [
            "node",
            "node --config my.toml --set node.name=a --set failure_timeout=1s",
            "node --data-dir d --client 127.0.0.1:1 --cluster :2 --console :3 --peer :4 --join a:1,b:2 --join c",
            "local",
            "local --nodes 5 --copies 2 --port 7000 --dir d",
            "init d --hosts a,b,c --zones x,y,z --memory 8GiB --backup /b --alias a=10.0.0.1 --from-redis r.conf",
            "init d --add d --zones x",
            "init d --renew --alias lb",
            "init d --check --wait 5s",
            "ctl status",
            "ctl --at 127.0.0.1:6235 --json status",
            "ctl --at 127.0.0.1:6235 explain node-1 --json",
            "ctl nodes",
            "ctl map",
            "ctl locate key",
            "ctl explain range:12",
            "ctl step-down",
            "ctl step-down --to node-2",
            "ctl drop node-2",
            "ctl watch",
            "ctl top -i 500ms -n 3",
            "ctl hotkeys --count 20 --json",
            "ctl health",
            "ctl verify --archive",
            "ctl backup d --at 127.0.0.1:6235 --json",
            "ctl backup list d --json",
            "ctl backup --json verify s3://bucket/prefix",
            "restore d --before -2h --users --settings --groups",
            "ctl export f.jsonl",
            "dump d --json",
            "dump d --keys -",
            "ctl import -",
            "restore d --at 127.0.0.1:6235 --over --json",
            "mirror --to redis://b:6234 --at a:6234 --replace --json",
        ] {
            let arguments = std::iter::once("keyval").chain(line.split(' '));
            Arguments::try_parse_from(arguments).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
        for line in [
            "init d",
            "init d --hosts a:6234",
            "init d --hosts a --renew",
            "init d --add d --memory 1GiB",
            "ctl drop",
            "ctl backup",
            "ctl backup list",
            "restore d --before soon",
            "restore d --save e",
            "restore --flushed --exact",
            "mirror --to b --verify --replace",
            "ctl conquer",
            "node --set nothing",
            "local --nodes 0",
            "local --port x",
        ] {
            let arguments = std::iter::once("keyval").chain(line.split(' '));
            assert!(Arguments::try_parse_from(arguments).is_err(), "{line}");
        }
    }
}
