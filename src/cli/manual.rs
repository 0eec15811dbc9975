//! `keyval completions` and `keyval man`: shell completions and manual pages, generated from the command-line definition.

use std::fs;
use std::path::PathBuf;

use clap::{Args, Command, ValueEnum};

/// Arguments of `keyval completions`.
#[derive(Debug, Args)]
pub(super) struct CompletionsArguments {
    /// The shell that will load the script.
    shell: Shell,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Arguments of `keyval man`.
#[derive(Debug, Args)]
pub(super) struct ManArguments {
    /// Where to write the pages. Created if it is missing.
    directory: PathBuf,
}

pub(super) fn print_completions(arguments: &CompletionsArguments, mut program: Command) -> Result<(), String> {
    let shell = match arguments.shell {
        Shell::Bash => clap_complete::Shell::Bash,
        Shell::Zsh => clap_complete::Shell::Zsh,
        Shell::Fish => clap_complete::Shell::Fish,
    };
    // clap_complete panics on a write error, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, "keyval", &mut script);
    keyval_os::output::print_file(&script)
}

pub(super) fn write_man_pages(arguments: &ManArguments, program: Command) -> Result<(), String> {
    let directory = &arguments.directory;
    // Every page repeats the version in its footer, which has no room for the feature level.
    let program = program.version(env!("CARGO_PKG_VERSION"));
    fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(program, directory))
        .map_err(|error| format!("cannot write manual pages to {}: {error}", directory.display()))
}
