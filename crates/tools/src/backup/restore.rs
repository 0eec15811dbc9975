//! `keyval restore`: writes the keys of a backup, a log, an archive or a recent flush into a mesh.
//!
//! A restore has three phases. It *plans* without writing, it *writes*, and it *compares* the mesh
//! with the plan. The libraries (`functions`), the `search_indexes` and the users and settings
//! (`restore_state`) each have their part of all three.
//!
//! `selection` chooses the keys, and `placing` writes them under a `policy`. If the mesh has one
//! already, `present` compares the values and `merging` may join them. `marks` tell what earlier runs
//! have done. Clients may change a key as soon as it is written, so only an `exact` restore compares
//! all values again. The others look for their keys if the mesh may have lost some.
//! Every key ends in the `account`, which decides the summary and the exit code.

mod account;
mod comparison;
mod exact;
mod functions;
pub(super) mod marks;
mod members;
mod merging;
mod placing;
mod plan;
mod policy;
mod present;
mod room;
mod search_indexes;
mod selection;

use std::io;
use std::process::ExitCode;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{ArgGroup, Args};
use keyval_client::{Endpoint, TlsArguments};
use keyval_messages::status::Map;
use keyval_os::output::{complain, say_to};
use keyval_types::RangeId;

use self::account::{Account, Verdict};
use self::marks::Marks;
use self::placing::Placer;
use self::plan::Plan;
use self::policy::Policy;
use self::selection::{Selection, Unmatched};
use super::connection::Connection;
use super::copying::CopyObserver;
use super::flushed::displacement::Precautions;
use super::flushed::{FlushChoice, Flushed, Piece, keepers};
use super::restore_point::RestorePoint;
use super::restore_state::Parts;
use super::source::{Location, Source};
use super::state::MeshState;
use super::writing::Writer;
use super::{CacheFlag, Failure, ProgressLine, count_keys, database_of, describe_mesh, json};

/// The sections of `--help`.
mod heading {
    pub const WHAT: &str = "What to restore";
    pub const FLUSH: &str = "Undoing a flush";
    pub const HOW: &str = "Restoring into a mesh that has keys";
    pub const CONNECTION: &str = "Connection";
}

/// Arguments of `keyval restore`.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("saving").args(["flushed", "exact"])))]
pub struct Arguments {
    /// The backup's directory, `s3://BUCKET/NAME`, or the `postgres://` URL of a lost mesh's archive.
    #[arg(value_name = "TARGET", value_parser = PathBufValueParser::new().try_map(Location::of), required_unless_present = "flushed")]
    target: Option<Location>,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten, next_help_heading = heading::WHAT)]
    point: RestorePoint,
    /// The id of the lost mesh, or its first digits, if the source has several, or is to replace the keys of another.
    #[arg(help_heading = heading::WHAT, long, value_name = "ID")]
    mesh: Option<String>,
    #[command(flatten, next_help_heading = heading::WHAT)]
    selection: Selection,
    #[command(flatten, next_help_heading = heading::WHAT)]
    parts: Parts,
    /// Undo FLUSHALL or FLUSHDB: write back the flushed keys and search indexes that the nodes still keep. Fails if a key exists
    /// with another value, unless a flag says what to do with it.
    #[arg(help_heading = heading::FLUSH, long, conflicts_with_all = ["target", "before", "to", "mesh", "users", "settings", "groups", "all"])]
    flushed: bool,
    #[command(flatten, next_help_heading = heading::FLUSH)]
    flushes: FlushChoice,
    #[command(flatten, next_help_heading = heading::FLUSH)]
    precautions: Precautions,
    #[command(flatten, next_help_heading = heading::HOW)]
    policy: Policy,
    #[command(flatten, next_help_heading = heading::HOW)]
    cache: CacheFlag,
    /// Client address of any node of the mesh to restore into, a Unix socket's path, or a redis://, rediss:// or unix:// URL.
    #[arg(help_heading = heading::CONNECTION, long, value_name = "HOST:PORT", default_value = "127.0.0.1:6234", env = "KEYVAL_AT", hide_env_values = true)]
    at: String,
    /// The user to log in as, instead of the default user.
    #[arg(help_heading = heading::CONNECTION, long, env = keyval_client::USER_VARIABLE, hide_env_values = true)]
    user: Option<String>,
    /// The client password, if one is set.
    #[arg(help_heading = heading::CONNECTION, long, env = keyval_client::password_variable(), hide_env_values = true)]
    password: Option<String>,
    #[command(flatten, next_help_heading = heading::CONNECTION)]
    tls: TlsArguments,
}

/// `keyval restore`.
pub fn run(arguments: &Arguments) -> ExitCode {
    keyval_client::log_in_as(arguments.user.as_deref(), &arguments.at);
    let mut arguments = arguments.clone();
    arguments.policy.undoes_flush = arguments.flushed;
    arguments.policy.over |= arguments.policy.exact;
    let mut undo = None;
    let endpoint = arguments.tls.connect_to(&arguments.at, arguments.password.as_deref()).map_err(Failure::Input);
    let result = endpoint.and_then(|Endpoint { address, password, .. }| {
        restore(&arguments, Connection::new(&address, password.as_deref()), &mut undo)
    });
    let Verdict { mut text, mut json, warnings, mut problems } = result.unwrap_or_else(|failure| Verdict {
        text: String::new(),
        json: failure.to_json(),
        warnings: Vec::new(),
        problems: vec![failure.to_string()],
    });
    warnings.iter().for_each(|warning| complain(format_args!("warning: {warning}")));
    if let Some(undo) = undo {
        let advice = format!("This brings back what the mesh had before: {undo}");
        if problems.is_empty() {
            text += &format!("\n{advice}")
        } else {
            problems.push(advice)
        }
        json["undo"] = undo.into();
    }
    if !problems.is_empty() {
        json["error"] = problems.join("\n").into();
    }
    if arguments.json {
        say_to(&mut io::stdout(), json);
    } else if !text.is_empty() {
        say_to(&mut io::stdout(), text);
    }
    if problems.is_empty() {
        return ExitCode::SUCCESS;
    }
    complain(problems.join("\n"));
    ExitCode::FAILURE
}

/// `undo` gets the command that undoes an exact restore, before that changes anything.
fn restore(arguments: &Arguments, mut connection: Connection, undo: &mut Option<String>) -> Result<Verdict, Failure> {
    let Arguments { policy, selection, .. } = arguments;
    let map: Map = json(&mut connection, "MAP")?;
    let present_keys = count_keys(&mut connection)?;
    if policy.exact && matches!(arguments.target, Some(Location::Database(_))) {
        return Err(Failure::Input("--exact needs a backup, because an archive has only keys".into()));
    }
    if present_keys > 0 && policy.overwrites() && !policy.over {
        return Err(Failure::Input(format!(
            "the mesh at {} already has {present_keys} keys; use --over to overwrite keys of the same name, \
             --keep-existing to leave them, --rename-prefix to keep both, or --exact to replace all",
            connection.address()
        )));
    }
    let mut account = Account::new(policy)?;
    account.wanted_ms = arguments.point.wanted_ms();
    if present_keys > 0 && policy.over && !policy.exact && selection.is_whole() && account.wanted_ms.is_some() {
        account.warnings.push("keys that were created later stay; --exact deletes them".to_owned());
    }
    if policy.merge && !selection.has_patterns() {
        let warning = "--merge without --match also joins values that only share a name, as when an id was used again";
        account.warnings.push(warning.to_owned());
    }
    let mut copy = None;
    let (source, keepers) = match &arguments.target {
        Some(location) => {
            let (source, warnings) = arguments.point.open(location, arguments.mesh.as_deref(), &mut connection)?;
            account.warnings.extend(warnings);
            if let Some(origin) = source.mesh().filter(|_| policy.exact && present_keys > 0 && arguments.mesh.is_none())
                && origin != describe_mesh(&mut connection)?.0
            {
                return Err(Failure::Input(format!(
                    "the source is of another mesh; to replace the {present_keys} keys of this one, add --mesh {origin}"
                )));
            }
            let keepers = keepers::ask_all(&mut connection).map(|(keepers, _)| keepers).unwrap_or_else(|failure| {
                let warning = format!("the mesh cannot tell what an earlier run has restored: {failure}");
                account.warnings.extend((!policy.overwrites()).then_some(warning));
                Vec::new()
            });
            (source, keepers)
        }
        None => {
            let mut flushed = Flushed::fetch(&mut connection, arguments.flushes, |it| selection.has_database(it))?;
            let has_key: &dyn Fn(&[u8]) -> bool = &|key| selection.has_key(key);
            let is_chosen = selection.has_patterns().then_some(has_key);
            copy = arguments.precautions.take(&flushed, is_chosen, policy.dry_run, &mut connection)?;
            account.flushes = std::mem::take(&mut flushed.listed);
            account.add_unselected(account.flushes.iter().filter(|it| !it.chosen).map(|it| it.kept).sum());
            let keepers = std::mem::take(&mut flushed.keepers);
            (Source::Flushed(flushed), keepers)
        }
    };
    let marks = Marks::fetch(keepers, map.ranges, policy.dry_run);
    let written = restore_from(source, marks, &mut account, arguments, &mut connection, undo);
    let verdict = written.map(|()| account.verdict(policy, arguments.cache));
    if let Some(copy) = copy {
        copy.finish(verdict.as_ref().is_ok_and(|verdict| verdict.problems.is_empty()));
    }
    verdict
}

/// Plans, writes and compares all that is chosen, and enters the results in the account.
fn restore_from(
    mut source: Source,
    marks: Marks,
    account: &mut Account,
    arguments: &Arguments,
    connection: &mut Connection,
    undo: &mut Option<String>,
) -> Result<(), Failure> {
    let Arguments { policy, selection, .. } = arguments;
    account.data_ms = source.time_ms();
    account.includes = arguments.parts.names();
    let state = match source.state() {
        Err(damage) if account.includes.is_empty() && !policy.exact => {
            account.warnings.push(format!("{damage}; no search index is restored"));
            MeshState::default()
        }
        state => state?,
    };
    let mut plan = Plan::make(&mut source, &state, account, arguments, connection)?;

    // A limit can evict the keys that the mesh already has, so the watch begins before it is set.
    let watch = (!policy.dry_run).then(|| connection.watch());
    if !policy.dry_run {
        plan.begin(arguments, connection, undo)?;
    }
    let mut placer = Placer::new(Writer::recording(connection), policy, marks, account);
    let written = write_ranges(&mut source, arguments, &mut placer);
    let unmatched = written.and_then(|unmatched| placer.finish(watch.as_ref()).map(|()| unmatched));
    let unmatched = unmatched.map_err(|failure| {
        if let Some(watch) = &watch {
            watch.warn();
        }
        plan.state.explain(failure)
    })?;
    let (warnings, shortfall) = source.take_findings(&account.chosen);
    account.warnings.extend(warnings.into_iter().chain(unmatched.warnings()));
    account.shortfalls.extend(shortfall.into_iter().chain(unmatched.error()));
    if policy.dry_run {
        return Ok(());
    }
    plan.indexes.write(connection)?;

    if policy.exact {
        complain("comparing the mesh with the source");
        account.shortfalls.extend(exact::compare(&mut source, selection, arguments.cache.cache, connection)?);
    }
    account.shortfalls.extend(plan.libraries.compare(connection)?);
    account.shortfalls.extend(plan.indexes.compare(connection)?);
    // The last of these steps may end this user's login.
    account.shortfalls.extend(plan.state.finish(connection).err().map(|failure| failure.to_string()));
    Ok(())
}

fn write_ranges(source: &mut Source, arguments: &Arguments, placer: &mut Placer<'_>) -> Result<Unmatched, Failure> {
    let selection = &arguments.selection;
    let mut ranges: Vec<(RangeId, Option<Piece>)> = match source {
        Source::Flushed(flushed) => flushed.pieces.iter().map(|piece| (piece.range, Some(piece.clone()))).collect(),
        _ => (0..source.ranges()).map(|range| (RangeId(range as u16), None)).collect(),
    };
    // The value of the newest flush must prevail.
    if arguments.flushed && arguments.policy.overwrites() {
        ranges.reverse();
    }
    let line = ProgressLine::new(ranges.len(), if arguments.policy.dry_run { "comparing" } else { "restoring" });
    let mut unmatched = Unmatched::new(selection);
    for (position, (range, piece)) in ranges.into_iter().enumerate() {
        let database = database_of(range, source.sharded_ranges());
        if !selection.has_database(database) {
            placer.account.add_unselected(source.count_keys(range));
            continue;
        }
        let keyspace = source.read(piece.as_ref().map_or(0, |piece| piece.layer), range)?;
        let origins = match piece {
            Some(piece) => piece.origins,
            None => {
                placer.marks.origins_of_snapshot(source.time_ms(), placer.account.wanted_ms, database, range, &keyspace)
            }
        };
        let on_chosen = |key: &[u8]| unmatched.note(database, key);
        placer.put_range(database, &keyspace, &origins, |key| selection.has_key(key), on_chosen)?;
        line.copied(position + 1, placer.account.chosen.bytes);
    }
    Ok(unmatched)
}
