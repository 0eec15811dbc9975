//! `keyval migrate`: copies a running Redis or Valkey server or cluster into a mesh.
//!
//! `source` and `target` are the two sides, and `selection` says which keys go where. `live` follows the source as a replica, and
//! `scan` is the fallback where that is forbidden. `check` and `verify` only read. `server_state` copies users and settings,
//! and `left_behind` finds what cannot be copied.

mod check;
mod dump;
mod error;
mod indexes;
mod left_behind;
mod libraries;
mod live;
mod scan;
mod selection;
mod server_state;
mod skipped;
mod source;
mod store;
mod target;
mod users;
mod verify;

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use keyval_client::TlsArguments;
use keyval_types::time_text;

use self::error::{Error, Result};
use self::left_behind::LeftBehind;
use self::libraries::Libraries;
use self::selection::Selection;
use self::server_state::ServerState;
use self::source::{Source, SourceArguments};
use self::target::Target;
use self::users::UserCopier;
use super::backup::rdb::databases::DatabaseMapping;
use crate::transfer;
use crate::transfer::cut_over::CutOver;
use crate::transfer::losses::{CacheFlag, Losses};
use crate::transfer::progress::ProgressDisplay;
use crate::transfer::triggers::Triggers;

const INTERRUPTED: &str = "interrupted before the end; a migration that has written keys needs --replace to run again";

/// Arguments of `keyval migrate`.
#[derive(Debug, Args)]
#[command(after_help = "To cut over, stop the source's writers, then type `cutover` or send SIGUSR1.")]
pub struct Arguments {
    #[command(flatten)]
    source: SourceArguments,
    /// Client address of any node of the mesh, a Unix socket's path, or a redis://, rediss:// or unix:// URL.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6234", env = "KEYVAL_AT", hide_env_values = true)]
    at: String,
    /// The user to log in to the mesh as, instead of the default user.
    #[arg(long, env = keyval_client::USER_VARIABLE, hide_env_values = true)]
    user: Option<String>,
    /// The mesh's client password, if one is set.
    #[arg(long, env = keyval_client::password_variable(), hide_env_values = true)]
    password: Option<String>,
    #[command(flatten)]
    tls: TlsArguments,
    /// Copy database FROM into database TO. Repeat it for several; the others keep their numbers.
    #[arg(long = "db", value_name = "FROM:TO")]
    databases: Vec<DatabaseMapping>,
    /// Only the keys that match this glob pattern. Repeat it for several.
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<String>,
    /// Only report what would not carry over, and how much memory the mesh needs. Exits with 1 if something would not.
    #[arg(long, group = "mode")]
    check: bool,
    /// Only compare the keys, values and expiry times of both sides. Exits with 1 if they differ.
    #[arg(long, group = "mode")]
    verify: bool,
    /// Copy once with SCAN and DUMP, without following the source's writes. Exits with 1 if the sides differ afterwards.
    #[arg(long, group = "mode")]
    scan: bool,
    /// Cut over as soon as the copy has caught up, for a source whose writers are already stopped.
    #[arg(long, group = "mode")]
    cut_over: bool,
    /// How long a cut-over waits for the source's writes to stop before it fails.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = time_text::parse_duration)]
    cut_over_timeout: Duration,
    /// First delete the mesh's keys, as far as --db and --match select them, instead of refusing a mesh that has any.
    #[arg(long, conflicts_with_all = ["check", "verify"])]
    replace: bool,
    /// Leave out and name the keys whose values keyval cannot hold, instead of stopping at the first.
    #[arg(long, conflicts_with_all = ["check", "verify"])]
    skip_unsupported: bool,
    #[command(flatten)]
    cache: CacheFlag,
    /// Whether to copy the source's ACL users, except `default`. Defaults to true, unless --db or --match is given.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    users: Option<bool>,
    /// Print progress and results as JSON Lines.
    #[arg(long)]
    json: bool,
}

/// The state that the live migration and the copy with `SCAN` both work with.
struct Migration {
    source: Source,
    target: Target,
    libraries: Libraries,
    progress: ProgressDisplay,
}

/// Runs `keyval migrate`.
pub fn run(arguments: &Arguments) -> ExitCode {
    transfer::exit_code(execute(arguments), arguments.json)
}

/// Runs the migration, check or verification. Returns false if a check or verification found a problem.
fn execute(arguments: &Arguments) -> Result<bool> {
    let triggers = Triggers::install(arguments.json, INTERRUPTED).map_err(Error::Input)?;
    let selection = Selection::new(&arguments.databases, &arguments.patterns)?;
    let mut source = Source::connect(&arguments.source)?;
    // A user's rules would also reach the keys of other programs in a shared mesh, and name the source's database numbers.
    let copies_users = arguments.users.unwrap_or(selection.is_whole_mesh());
    if arguments.check {
        return check::run(&mut source, selection, copies_users, arguments.json);
    }
    keyval_client::log_in_as(arguments.user.as_deref(), &arguments.at);
    let endpoint = arguments.tls.connect_to(&arguments.at, arguments.password.as_deref()).map_err(Error::Input)?;
    let mut target = Target::connect(endpoint, selection)?;
    if arguments.verify {
        return verify::run(&mut source, &mut target, arguments.json);
    }
    target.skipped.is_allowed = arguments.skip_unsupported;
    let libraries = Libraries::new(&mut source, &mut target, arguments.replace)?;
    target.claim_all(&source.databases()?, arguments.replace)?;
    let watch = target.connection()?.watch();
    let mut migration = Migration { source, target, libraries, progress: ProgressDisplay::start(arguments.json) };
    let mut server_state = ServerState::new(copies_users.then(|| UserCopier::new(arguments.replace)));
    server_state.start(&mut migration);
    LeftBehind::of(&mut migration.source).notices().iter().for_each(|notice| migration.progress.notice(notice));
    if arguments.cut_over {
        triggers.request_cut_over();
    }
    let options =
        CutOver { triggers: &triggers, timeout: arguments.cut_over_timeout, watch: &watch, cache: arguments.cache };
    let (is_live, losses) = copy(&mut migration, options, arguments.scan).inspect_err(|error| {
        if !matches!(error, Error::Incomplete(_)) {
            watch.warn();
        }
    })?;
    server_state.finish(&mut migration);
    migration.target.skipped.report();
    // The first notices may be days old, and the source may have gained an index since.
    let left_behind = LeftBehind::of(&mut migration.source);
    left_behind.notices().iter().for_each(|notice| migration.progress.notice(notice));
    let mut not_copied = left_behind.not_copied();
    not_copied.extend(migration.target.skipped.description());
    migration.progress.finish(is_live, losses, not_copied);
    Ok(true)
}

/// Migrates live, or with `SCAN` if that is asked for or the source forbids replication. Returns
/// whether the copy was live, and the losses that were accepted.
fn copy(migration: &mut Migration, options: CutOver<'_>, scans: bool) -> Result<(bool, Losses)> {
    if !scans {
        match live::run(migration, options) {
            Err(error @ Error::NoReplication(_)) => {
                migration.progress.notice(format_args!("{error}; falling back to SCAN and DUMP"));
            }
            result => return result.map(|losses| (true, losses)),
        }
    }
    scan::run(migration, options).map(|losses| (false, losses))
}
