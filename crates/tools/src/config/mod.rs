//! `keyval config`: tools for settings files.

mod from_redis;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use keyval_os::output::complain;
use keyval_os::output::print_file;

pub(crate) use self::from_redis::{ADMINISTRATOR, MeshSource, Report, convert_for_mesh, quote};

/// Arguments of `keyval config`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print the settings that match a Redis or Valkey configuration, and list what has no equivalent.
    ///
    /// The output is a TOML file for `keyval node --config`, and contains the password. What needs your review is also printed on
    /// standard error.
    FromRedis {
        /// A redis.conf or valkey.conf (- for standard input), and optionally the sentinel.conf that monitors it.
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
    },
}

/// Runs `keyval config`.
pub fn run(Arguments { command: Command::FromRedis { files } }: &Arguments) -> Result<(), String> {
    let report = from_redis::convert(files)?;
    print_file(report.to_string().as_bytes())?;
    report.warnings().for_each(|warning| complain(format_args!("warning: {warning}")));
    Ok(())
}
