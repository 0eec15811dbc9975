//! `keyval mirror`: copies a mesh into another mesh, or into a Redis or Valkey server, and follows its writes.
//!
//! The `follower` works in rounds. It reads the present state of the changed keys from the heads of the `source`, each `range` turns
//! that into `edit`s with the help of `types`, and the `target` applies them in a transaction that also updates the `checkpoint`. So no
//! edit is applied twice, and the process keeps nothing that a restart needs. `cuts` keeps the target at one instant of the source.
//! A `sweep` removes the keys whose deletion was missed.
//! `room` frees a full target, and `repair` copies what `verify` has found different.

mod checkpoint;
mod cuts;
mod definitions;
mod edit;
mod error;
mod follower;
mod kept;
mod range;
mod repair;
mod room;
mod server;
mod source;
mod sweep;
mod target;
#[cfg(test)]
mod tests;
mod types;
mod verify;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use keyval_client::{Client, Endpoint, TlsArguments, with_default_port};
use keyval_engine::values::Kind;
use keyval_os::output::{complain, say};
use keyval_tls::ConnectorOptions;
use keyval_types::time_text;

use self::checkpoint::Checkpoint;
use self::edit::Dialect;
use self::error::{Error, Result};
use self::follower::{Follower, Options};
use self::server::{Server, Side, split_addresses};
use self::source::Source;
use self::target::Target;
use crate::transfer::cut_over::CutOver;
use crate::transfer::login::{Login, LoginFlags};
use crate::transfer::losses::{CacheFlag, Losses};
use crate::transfer::progress::ProgressDisplay;
use crate::transfer::triggers::Triggers;
use crate::transfer::watch::TargetWatch;
use crate::transfer::{self, cut_over, kind_named};

const INTERRUPTED: &str = "interrupted; the same command continues the mirror";

/// Arguments of `keyval mirror`.
#[derive(Debug, Args)]
#[command(after_help = "To cut over, stop the source's writers, then type `cutover` or send SIGUSR1. \
    If the source is lost, stop the mirror and run it with --promote.")]
pub struct Arguments {
    /// The target: the client address of any node of a mesh, or a Redis or Valkey server, as a redis:// or rediss:// URL or HOST:PORT.
    /// Further nodes may follow after commas.
    #[arg(long, value_name = "URL", env = "KEYVAL_TO", hide_env_values = true)]
    to: String,
    /// The user to log in to the target as.
    #[arg(long, value_name = "USER", env = "KEYVAL_TO_USER", hide_env_values = true)]
    to_user: Option<String>,
    /// The target's password.
    #[arg(long, value_name = "PASSWORD", env = "KEYVAL_TO_PASSWORD", hide_env_values = true)]
    to_password: Option<String>,
    /// Read the target's password from this file.
    #[arg(long, value_name = "FILE", env = "KEYVAL_TO_PASSWORD_FILE", hide_env_values = true)]
    to_password_file: Option<PathBuf>,
    /// Trust the CA certificates in this PEM file for the target, instead of the system's. Implies TLS.
    #[arg(long, value_name = "FILE")]
    to_cacert: Option<PathBuf>,
    /// Present the certificate in this PEM file to the target. Implies TLS.
    #[arg(long, value_name = "FILE")]
    to_cert: Option<PathBuf>,
    /// That certificate's private key, if it is in a separate file.
    #[arg(long, value_name = "FILE", requires = "to_cert")]
    to_key: Option<PathBuf>,
    /// Accept target certificates for this host name. Defaults to the host of --to.
    #[arg(long, value_name = "HOST")]
    to_tls_name: Option<String>,
    /// The source: the client address of any node of the mesh, a Unix socket's path, or a redis://, rediss:// or unix:// URL.
    /// Further nodes may follow after commas.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6234", env = "KEYVAL_AT", hide_env_values = true)]
    at: String,
    /// The user to log in to the source as, instead of the default user.
    #[arg(long, env = keyval_client::USER_VARIABLE, hide_env_values = true)]
    user: Option<String>,
    /// The source's client password, if one is set.
    #[arg(long, env = keyval_client::password_variable(), hide_env_values = true)]
    password: Option<String>,
    #[command(flatten)]
    tls: TlsArguments,
    /// Only compare the keys, values and expiry times of both sides. Exits with 1 if they differ.
    #[arg(long, group = "mode")]
    verify: bool,
    /// With --verify, have the running mirror copy the keys that differ again, and then compare once more.
    #[arg(long, requires = "verify")]
    repair: bool,
    /// Cut over as soon as the copy has caught up, for a source whose writers are already stopped.
    #[arg(long, group = "mode")]
    cut_over: bool,
    /// Only end the mirror in the target, without the source, and print the time up to which the target has all writes.
    #[arg(long, group = "mode")]
    promote: bool,
    /// How long a cut-over waits for the source's writes to stop before it fails.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = time_text::parse_duration)]
    cut_over_timeout: Duration,
    /// Delete the target's keys and functions, unless it is a mirror of this source. This works once until the target is cut over to another mesh, so a restart
    /// after a cut-over or --promote deletes nothing.
    #[arg(long, conflicts_with_all = ["verify", "promote"])]
    replace: bool,
    /// If a range of the source has lost all its replicas and restarted empty, delete its keys in the target too, instead of stopping.
    #[arg(long, conflicts_with_all = ["verify", "promote"])]
    accept_loss: bool,
    /// Fail unless the target is a mesh. A mesh always refuses the writes of other clients, until the cut-over or --promote.
    #[arg(long, conflicts_with_all = ["verify", "promote"])]
    read_only: bool,
    /// Leave out the keys of these types, such as json,bloom, because the target lacks them.
    #[arg(long, value_name = "TYPES", value_delimiter = ',', value_parser = parse_kind)]
    skip_types: Vec<Kind>,
    /// The name under which the source's status and metrics show this mirror. Defaults to the target's first address.
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    cache: CacheFlag,
    /// Print progress and results as JSON Lines.
    #[arg(long)]
    json: bool,
}

fn parse_kind(text: &str) -> Result<Kind, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "json" => Ok(Kind::Json),
        "bloom" => Ok(Kind::Bloom),
        name => kind_named(name)
            .or_else(|| kind_named(text))
            .ok_or_else(|| "expected json, bloom, or a name that TYPE replies".into()),
    }
}

/// Runs `keyval mirror`.
pub fn run(arguments: &Arguments) -> ExitCode {
    transfer::exit_code(execute(arguments), arguments.json)
}

/// Returns false if a verification found a difference, or a promoted target may lack keys or have a part of a transaction.
fn execute(arguments: &Arguments) -> Result<bool> {
    let triggers = Triggers::install(arguments.json, INTERRUPTED).map_err(Error::Input)?;
    if !(arguments.verify || arguments.promote || arguments.cut_over) {
        triggers.run_as_service();
    }
    let (addresses, login) = resolve_target(arguments)?;
    let name = arguments.name.clone().unwrap_or_else(|| addresses[0].clone());
    let mut target = connect_to_target(addresses, login.clone())?;
    let address = target.address().to_owned();
    let begin_watch = || TargetWatch::begin(&address, Box::new(move |at, timeout| login.connect(at, timeout)));
    if arguments.promote {
        return promote(Target::new(target)?, begin_watch().earlier_losses(), arguments);
    }
    let mut source = connect_to_source(arguments)?;
    if source.mesh.is_some() && source.mesh == target.mesh {
        return Err(Error::Input("--to names the source itself; a mirror needs another mesh or a server".into()));
    }
    if arguments.verify {
        if arguments.repair && source::upstream(&mut target)? != source.mesh {
            return Err(Error::Input("--repair needs a target that is a mirror of this mesh".into()));
        }
        return verify::run(&mut source, &mut target, &arguments.skip_types, arguments.repair, arguments.json);
    }
    if arguments.read_only && target.mesh.is_none() {
        return Err(Error::Input(
            "--read-only needs a mesh as the target; give a server's other users no write access".into(),
        ));
    }
    let dialect = Dialect { is_redis_6: target.is_redis_6(), skipped: arguments.skip_types.clone() };
    let options = Options { name, accepts_loss: arguments.accept_loss, dialect };
    let (source, target) = (Source::new(source)?, Target::new(target)?);
    let watch = begin_watch();
    let mut follower = Follower::new(source, target, &watch, ProgressDisplay::start(arguments.json), options);
    follower.attach(arguments.replace)?;
    match arguments.cut_over {
        true => triggers.request_cut_over(),
        false => cut_over::announce(&follower.progress, &triggers),
    }
    let options =
        CutOver { triggers: &triggers, timeout: arguments.cut_over_timeout, watch: &watch, cache: arguments.cache };
    let losses = cut_over::follow(&mut follower, options).inspect_err(|error| {
        if !matches!(error, Error::Incomplete(_) | Error::CheckpointEvicted(_)) {
            watch.warn();
        }
    })?;
    follower.progress.finish(true, losses, Vec::new());
    Ok(true)
}

fn connect_to_source(arguments: &Arguments) -> Result<Server> {
    let (at, others) = split_addresses(&arguments.at);
    keyval_client::log_in_as(arguments.user.as_deref(), at);
    let Endpoint { address, password, .. } =
        arguments.tls.connect_to(at, arguments.password.as_deref()).map_err(Error::Input)?;
    let connect = move |address: &str, timeout: Duration| Client::connect(address, password.as_deref(), timeout);
    Server::connect(Side::Source, all_addresses(address, others)?, Box::new(connect))
}

/// The further addresses have the port of the first by default.
fn all_addresses<'a>(first: String, others: impl Iterator<Item = &'a str>) -> Result<Vec<String>> {
    let port = first.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or_default();
    let invalid = || Error::Input("after a comma, expected HOST or HOST:PORT".into());
    let others = others.map(|text| with_default_port(text, port).filter(|_| !text.contains('/')).ok_or_else(invalid));
    std::iter::once(Ok(first)).chain(others).collect()
}

fn resolve_target(arguments: &Arguments) -> Result<(Vec<String>, Login)> {
    let (url, others) = split_addresses(&arguments.to);
    let (ca, cert, key) = (arguments.to_cacert.as_deref(), arguments.to_cert.as_deref(), arguments.to_key.as_deref());
    let flags = LoginFlags {
        family: "to",
        url,
        user: arguments.to_user.as_deref(),
        password: arguments.to_password.as_deref(),
        password_file: arguments.to_password_file.as_deref(),
        tls: ConnectorOptions { ca, cert, key, name: arguments.to_tls_name.as_deref() },
    };
    let (address, login) = flags.resolve().map_err(Error::Input)?;
    Ok((all_addresses(address, others)?, login))
}

fn connect_to_target(addresses: Vec<String>, login: Login) -> Result<Server> {
    Server::connect(Side::Target, addresses, Box::new(move |at: &str, timeout| login.connect(at, timeout)))
}

/// Without the source, nothing tells which keys the target has evicted, or when. So all of its
/// evictions count as `losses`.
fn promote(mut target: Target, losses: Losses, arguments: &Arguments) -> Result<bool> {
    let checkpoint = target.load()?.ok_or_else(|| Error::Input("--to: the target is not a mirror".into()))?;
    target.release(&checkpoint)?;
    let time = time_text::format_time_ms(UNIX_EPOCH + Duration::from_millis(checkpoint.as_of_ms));
    let Checkpoint { as_of_ms, is_consistent, .. } = checkpoint;
    let evicted = losses.evicted;
    let is_complete = as_of_ms > 0 && losses.is_empty();
    if arguments.json {
        let mut json = serde_json::json!(losses);
        json["complete"] = is_complete.into();
        json["consistent"] = is_consistent.into();
        json["as_of_ms"] = as_of_ms.into();
        say(json);
    } else if as_of_ms == 0 {
        say("the target is no longer a mirror. Its first copy was not complete, so keys are missing.");
    } else if is_complete {
        say(format_args!("the target is no longer a mirror. It has all writes up to {time}."));
    } else {
        say(format_args!("the target is no longer a mirror. It was sent all writes up to {time}."));
    }
    if as_of_ms > 0 && !is_consistent {
        complain("the target's keys may be of different instants, so it may have a part of a transaction");
    }
    if evicted > 0 {
        complain(format_args!(
            "the target has evicted {evicted} keys since it started, so mirrored keys may be missing"
        ));
    }
    if let Some(why) = &losses.unchecked {
        complain(format_args!("mirrored keys may be missing, because {why}"));
    }
    Ok(is_complete && is_consistent || arguments.cache.cache)
}
