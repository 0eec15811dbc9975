//! `keyval restore`: writes the keys of a backup, a log, an archive or a recent flush into a mesh.
//!
//! `selection` chooses the keys, and `placing` writes them. If the mesh has one already, `present`
//! compares the values, `merging` may join them, and `report` tells the operator.

mod merging;
mod placing;
mod present;
mod report;
mod search_indexes;
mod selection;

use std::io;
use std::process::ExitCode;

use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use keyval_client::{Endpoint, TlsArguments};
use keyval_messages::client::Reply;
use keyval_messages::status::Map;
use keyval_os::clock::wall_ms;
use keyval_os::output::{complain, say_to};
use keyval_types::RangeId;
use serde::Serialize;

use self::placing::{Placer, Policy};
use self::report::{Conflicts, Report};
use self::selection::{Selection, Unmatched};
use super::connection::Connection;
use super::copying::Progress;
use super::flushed::displacement::Precautions;
use super::flushed::marks::Marks;
use super::flushed::{Flushed, Piece};
use super::folder::Sum;
use super::restore_point::RestorePoint;
use super::restore_state::{Parts, StateRestore};
use super::source::{Location, Source};
use super::state::MeshState;
use super::writing::Writer;
use super::{CacheFlag, Done, Failure, ProgressLine, database_of, extract, json, libraries, moment};

/// Arguments of `keyval restore`.
#[derive(Clone, Debug, Args)]
pub struct Arguments {
    /// The backup's directory, `s3://BUCKET/NAME`, or the `postgres://` URL of a lost mesh's archive.
    #[arg(value_name = "TARGET", value_parser = PathBufValueParser::new().try_map(Location::of), required_unless_present = "flushed")]
    target: Option<Location>,
    /// Undo FLUSHALL or FLUSHDB: write back the flushed keys and search indexes that the nodes still keep. Fails if a key exists
    /// with another value, unless a flag says what to do with it.
    #[arg(long, conflicts_with_all = ["target", "before", "to", "mesh", "users", "settings", "groups", "all"])]
    flushed: bool,
    /// With --flushed, leave out the flushes from before this time.
    #[arg(long, value_name = "TIME", value_parser = moment::parse, allow_hyphen_values = true, conflicts_with = "target")]
    since: Option<u64>,
    #[command(flatten)]
    precautions: Precautions,
    #[command(flatten)]
    point: RestorePoint,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    parts: Parts,
    /// The id of the lost mesh, or its first digits, if the database or the backups for --before or --to have several.
    #[arg(long, value_name = "ID")]
    mesh: Option<String>,
    /// Client address of any node of the mesh to restore into, a Unix socket's path, or a redis://, rediss:// or unix:// URL.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6234", env = "KEYVAL_AT", hide_env_values = true)]
    at: String,
    /// The user to log in as, instead of the default user.
    #[arg(long, env = keyval_client::USER_VARIABLE, hide_env_values = true)]
    user: Option<String>,
    /// The client password, if one is set.
    #[arg(long, env = keyval_client::password_variable(), hide_env_values = true)]
    password: Option<String>,
    #[command(flatten)]
    tls: TlsArguments,
    #[command(flatten)]
    policy: Policy,
    #[command(flatten)]
    cache: CacheFlag,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

impl Arguments {
    fn keeps_existing(&self) -> bool {
        self.policy.keeps_present_values() || self.flushed && !self.policy.over
    }

    fn open_source(&self, connection: &mut Connection) -> Result<Source, Failure> {
        match &self.target {
            None => {
                Flushed::fetch(connection, self.since.unwrap_or(0), |database| self.selection.has_database(database))
                    .map(Source::Flushed)
            }
            Some(location) => self.point.open(location, self.mesh.as_deref(), connection),
        }
    }
}

/// The summary of a restore.
#[derive(Serialize)]
struct Restored {
    #[serde(flatten)]
    done: Done,
    /// None if keys were overwritten.
    #[serde(flatten)]
    conflicts: Option<Conflicts>,
}

impl Restored {
    fn print(&self, json: bool) {
        if json {
            self.warn();
            return say_to(&mut io::stdout(), serde_json::to_string(self).expect("plain data always has an encoding"));
        }
        self.done.print(false, &mut io::stdout());
        if let Some(summary) = self.conflicts.as_ref().and_then(Conflicts::summary) {
            say_to(&mut io::stdout(), summary);
        }
    }

    fn warn(&self) {
        self.done.warnings.iter().for_each(|warning| complain(format_args!("warning: {warning}")));
    }
}

/// `keyval restore`.
pub fn run(arguments: &Arguments) -> ExitCode {
    keyval_client::log_in_as(arguments.user.as_deref(), &arguments.at);
    let endpoint = arguments.tls.connect_to(&arguments.at, arguments.password.as_deref()).map_err(Failure::Input);
    let resolved =
        endpoint.map(|Endpoint { address, password, .. }| Arguments { at: address, password, ..arguments.clone() });
    match resolved.and_then(|arguments| restore(&arguments)) {
        Ok(restored) => {
            restored.print(arguments.json);
            ExitCode::SUCCESS
        }
        Err(failure) => {
            if arguments.json {
                say_to(&mut io::stdout(), failure.to_json());
            }
            complain(failure);
            ExitCode::FAILURE
        }
    }
}

fn restore(arguments: &Arguments) -> Result<Restored, Failure> {
    let mut connection = Connection::new(&arguments.at, arguments.password.as_deref());
    match count_keys(&mut connection)? {
        keys if keys > 0 && !arguments.policy.over && !arguments.keeps_existing() => {
            let at = &arguments.at;
            return Err(Failure::Input(format!(
                "the mesh at {at} already has {keys} keys; use --over to overwrite keys of the same name, --keep-existing \
                 to leave them, or --merge and --rename-prefix to keep both"
            )));
        }
        _ => {}
    }
    let report = Report::new(arguments.policy.conflicts.as_deref())?;
    let mut data = arguments.open_source(&mut connection)?;
    let Source::Flushed(flushed) = &mut data else {
        return restore_from(data, Marks::default(), report, arguments, connection);
    };
    let has_key: &dyn Fn(&[u8]) -> bool = &|key| arguments.selection.has_key(key);
    let is_chosen = arguments.selection.has_patterns().then_some(has_key);
    let copy = arguments.precautions.take(flushed, is_chosen, &mut connection)?;
    let marks = Marks::fetch(flushed);
    let restored = restore_from(data, marks, report, arguments, connection);
    if let Some(copy) = copy {
        copy.finish(restored.is_ok());
    }
    restored
}

fn restore_from(
    mut data: Source,
    marks: Marks,
    report: Report,
    arguments: &Arguments,
    mut connection: Connection,
) -> Result<Restored, Failure> {
    let includes = arguments.parts.names();
    let state = match data.state() {
        Err(damage) if includes.is_empty() => {
            complain(format_args!("warning: {damage}; no search index is restored"));
            MeshState::default()
        }
        state => state?,
    };
    let mut rest = StateRestore::plan(arguments.parts, &state, &mut connection)?;
    // A limit can evict the keys that the mesh already has, so the watch begins before it is set.
    let watch = connection.watch();
    rest.begin(&mut connection)?;
    restore_libraries(&data, arguments, &mut connection)?;
    let policy = arguments.keeps_existing().then_some(&arguments.policy);
    let mut placer = Placer::new(Writer::recording(&mut connection), policy, marks, report);
    let (sum, unmatched) = write_ranges(&mut data, &arguments.selection, &mut placer).map_err(|failure| {
        watch.warn();
        rest.explain(failure)
    })?;
    let (writer, conflicts, mark_warnings) = placer.finish()?;
    let over = Some(writer.expired);
    let existing = arguments.keeps_existing().then_some(conflicts.existing());
    let (mut warnings, shortfall) = data.take_findings();
    warnings.extend(mark_warnings.into_iter().chain(conflicts.warnings()).chain(unmatched.warnings()));
    // The last of the remaining steps may end this user's login.
    let losses = writer.losses(&watch);
    let cut_ms = data.finish(&sum)?;
    let keeps_existing = arguments.keeps_existing();
    warnings.extend(search_indexes::restore(&state.indexes, &arguments.selection, keeps_existing, &mut connection)?);

    let mut problems = Vec::new();
    if !losses.are_accepted(arguments.cache) {
        problems.push(losses.explain("restore again with --over"));
    }
    problems.extend(shortfall.map(|lack| format!("restored {} keys, but {lack}; a backup may have them", sum.keys)));
    problems.extend(unmatched.error());
    match conflicts.describe_left() {
        Some(left) if arguments.policy.keep_existing => warnings.push(left),
        Some(left) => problems.push(format!("{left}\n{}", arguments.policy.advice())),
        None => {}
    }
    match rest.finish(&mut connection) {
        Ok(more) => warnings.extend(more),
        Err(failure) => problems.push(failure.to_string()),
    }
    let has_users = state.users.is_some_and(|users| users.len() > 1);
    if arguments.selection.is_whole() && has_users && !includes.contains(&"users") {
        warnings.push("the backup's users were not restored; --users restores them".to_owned());
    }
    let done = Done { cut_ms, sum, paused_ms: None, over, existing, includes, warnings, losses };
    let restored = Restored { done, conflicts: arguments.keeps_existing().then_some(conflicts) };
    if problems.is_empty() {
        return Ok(restored);
    }
    restored.warn();
    Err(Failure::Incomplete { why: problems.join("\n"), summary: serde_json::json!(restored) })
}

/// Libraries belong to no key or database, so the restore of a part has none.
fn restore_libraries(data: &Source, arguments: &Arguments, connection: &mut Connection) -> Result<(), Failure> {
    if !arguments.selection.is_whole() {
        return Ok(());
    }
    let mut sources = data.libraries().to_vec();
    if arguments.keeps_existing() && !sources.is_empty() {
        let existing: Vec<_> = libraries::fetch(connection)?.iter().map(libraries::name).collect();
        sources.retain(|source| !existing.contains(&libraries::name(source)));
    }
    libraries::load(connection, &sources)
}

/// Writes the chosen keys, and returns their sum.
fn write_ranges(
    data: &mut Source,
    selection: &Selection,
    placer: &mut Placer<'_>,
) -> Result<(Sum, Unmatched), Failure> {
    let mut ranges: Vec<(RangeId, Option<Piece>)> = match data {
        Source::Flushed(flushed) => flushed.pieces.iter().map(|piece| (piece.range, Some(*piece))).collect(),
        _ => (0..data.ranges()).map(|range| (RangeId(range as u16), None)).collect(),
    };
    // The value of the newest flush must prevail.
    if placer.overwrites() && matches!(data, Source::Flushed(_)) {
        ranges.reverse();
    }
    let line = ProgressLine::new(ranges.len(), "restoring");
    let mut sum = Sum::default();
    let mut unmatched = Unmatched::new(selection);
    for (position, (range, piece)) in ranges.into_iter().enumerate() {
        let database = database_of(range, data.sharded_ranges());
        if !selection.has_database(database) {
            continue;
        }
        let keyspace = data.read(piece.map_or(0, |piece| piece.layer), range)?;
        let wall_ms = wall_ms();
        placer.select(database)?;
        for entry in keyspace.keys().filter(|entry| selection.has_key(entry.key())) {
            // A key that has expired is neither written nor counted in `sum`.
            let Some(key) = extract::key(&keyspace, entry).without_expired(wall_ms) else {
                placer.writer.expired += 1;
                continue;
            };
            sum.add(&key);
            unmatched.note(database, &key.name);
            placer.put(key, piece.as_ref())?;
        }
        line.copied(position + 1, sum.bytes);
    }
    placer.flush()?;
    Ok((sum, unmatched))
}

/// The number of keys in all databases.
fn count_keys(connection: &mut Connection) -> Result<i64, Failure> {
    let size = |connection: &mut Connection| match connection.call_with_retry(&["DBSIZE"])? {
        Reply::Integer(keys) => Ok(keys),
        other => Err(Failure::BadReply(format!("{other:?}"))),
    };
    let mut keys = size(connection)?;
    for pinned in json::<Map>(connection, "MAP")?.databases.iter().filter(|pinned| pinned.database != 0) {
        let mut connection = Connection::new(connection.address(), connection.connect_options().password.as_deref());
        connection.call(&["SELECT", &pinned.database.to_string()])?;
        keys += size(&mut connection)?;
    }
    Ok(keys)
}
