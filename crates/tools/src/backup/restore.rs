//! `keyval restore`: writes the keys of a backup, a log, an archive or a recent flush into a mesh.

use std::io;
use std::process::ExitCode;

use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use keyval_client::{Endpoint, TlsArguments};
use keyval_messages::client::Reply;
use keyval_messages::status::Map;
use keyval_os::clock::wall_ms;
use keyval_os::output::{complain, say_to};
use keyval_types::{Database, RangeId, glob};

use super::connection::Connection;
use super::copying::Progress;
use super::flushed::Flushed;
use super::folder::Sum;
use super::restore_point::RestorePoint;
use super::restore_state::{Parts, StateRestore};
use super::source::{Location, Source};
use super::state::MeshState;
use super::writing::Writer;
use super::{CacheFlag, Done, Failure, ProgressLine, database_of, extract, indexes, json, libraries, moment};

/// Arguments of `keyval restore`.
#[derive(Clone, Debug, Args)]
pub struct Arguments {
    /// The backup's directory, `s3://BUCKET/NAME`, or the `postgres://` URL of a lost mesh's archive.
    #[arg(value_name = "TARGET", value_parser = PathBufValueParser::new().try_map(Location::of), required_unless_present = "flushed")]
    target: Option<Location>,
    /// Undo FLUSHALL or FLUSHDB: write back the flushed keys that the nodes still keep, unless they exist again.
    #[arg(long, conflicts_with_all = ["target", "before", "to", "mesh", "users", "settings", "groups", "all"])]
    flushed: bool,
    /// With --flushed, leave out the flushes from before this time.
    #[arg(long, value_name = "TIME", value_parser = moment::parse, allow_hyphen_values = true, conflicts_with = "target")]
    since: Option<u64>,
    #[command(flatten)]
    point: RestorePoint,
    /// Restore only the keys that match this glob-style pattern. May be repeated.
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<std::ffi::OsString>,
    /// Restore only the keys of this database. May be repeated.
    #[arg(long, value_name = "NUMBER", value_parser = parse_database)]
    database: Vec<Database>,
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
    /// Restore even if the mesh is not empty, overwriting keys of the same name.
    #[arg(long)]
    over: bool,
    /// Restore even if the mesh is not empty, leaving keys of the same name as they are.
    #[arg(long, conflicts_with = "over")]
    keep_existing: bool,
    #[command(flatten)]
    cache: CacheFlag,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

fn parse_database(text: &str) -> Result<Database, String> {
    text.parse().ok().and_then(Database::new).ok_or_else(|| format!("expected a number below {}", Database::COUNT))
}

impl Arguments {
    fn has_database(&self, database: Database) -> bool {
        self.database.is_empty() || self.database.contains(&database)
    }

    fn has_key(&self, key: &[u8]) -> bool {
        self.patterns.is_empty() || self.patterns.iter().any(|pattern| glob::matches(pattern.as_encoded_bytes(), key))
    }

    fn keeps_existing(&self) -> bool {
        self.keep_existing || self.flushed && !self.over
    }

    fn open_source(&self, connection: &mut Connection) -> Result<Source, Failure> {
        match &self.target {
            None => Flushed::fetch(connection, self.since.unwrap_or(0), |database| self.has_database(database))
                .map(Source::Flushed),
            Some(location) => self.point.open(location, self.mesh.as_deref(), connection),
        }
    }
}

/// `keyval restore`.
pub fn run(arguments: &Arguments) -> ExitCode {
    keyval_client::log_in_as(arguments.user.as_deref(), &arguments.at);
    let endpoint = arguments.tls.connect_to(&arguments.at, arguments.password.as_deref()).map_err(Failure::Input);
    let resolved =
        endpoint.map(|Endpoint { address, password, .. }| Arguments { at: address, password, ..arguments.clone() });
    match resolved.and_then(|arguments| restore(&arguments)) {
        Ok(done) => {
            done.print(arguments.json, &mut io::stdout());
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

fn restore(arguments: &Arguments) -> Result<Done, Failure> {
    let mut connection = Connection::new(&arguments.at, arguments.password.as_deref());
    match count_keys(&mut connection)? {
        keys if keys > 0 && !arguments.over && !arguments.keeps_existing() => {
            let at = &arguments.at;
            return Err(Failure::Input(format!(
                "the mesh at {at} already has {keys} keys; use --over to overwrite keys of the same name, or --keep-existing to leave them"
            )));
        }
        _ => {}
    }
    let mut data = arguments.open_source(&mut connection)?;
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
    let mut writer = Writer::recording(&mut connection);
    writer.keeps_existing = arguments.keeps_existing();
    let sum = write_ranges(&mut data, arguments, &mut writer).map_err(|failure| {
        watch.warn();
        rest.explain(failure)
    })?;
    let over = Some(writer.expired);
    let existing = arguments.keeps_existing().then_some(writer.existing);
    let (warnings, shortfall) = data.take_findings();
    // The last of the remaining steps may end this user's login.
    let losses = writer.losses(&watch);
    let cut_ms = data.finish(&sum)?;
    restore_indexes(&state, arguments, &mut connection)?;
    let finished = rest.finish(&mut connection);
    let mut done = Done { cut_ms, sum, paused_ms: None, over, existing, includes, warnings, losses };
    if !done.losses.are_accepted(arguments.cache) {
        finished.err().into_iter().for_each(complain);
        let why = done.losses.explain("restore again with --over");
        return Err(Failure::Incomplete { why, summary: serde_json::json!(done) });
    }
    done.warnings.extend(finished?);
    if let Some(shortfall) = shortfall {
        done.warnings.iter().for_each(|warning| complain(format_args!("warning: {warning}")));
        let why = format!("restored {} keys, but {shortfall}; a backup may have them", done.sum.keys);
        return Err(Failure::Incomplete { why, summary: serde_json::json!(done) });
    }
    let is_whole = arguments.patterns.is_empty() && arguments.database.is_empty();
    let omits_users = is_whole && !done.includes.contains(&"users") && state.users.is_some_and(|users| users.len() > 1);
    done.warnings.extend(omits_users.then(|| "the backup's users were not restored; --users restores them".to_owned()));
    Ok(done)
}

/// Libraries belong to no key or database, so the restore of a part has none.
fn restore_libraries(data: &Source, arguments: &Arguments, connection: &mut Connection) -> Result<(), Failure> {
    if !arguments.patterns.is_empty() || !arguments.database.is_empty() {
        return Ok(());
    }
    let mut sources = data.libraries().to_vec();
    if arguments.keeps_existing() && !sources.is_empty() {
        let existing: Vec<_> = libraries::fetch(connection)?.iter().map(libraries::name).collect();
        sources.retain(|source| !existing.contains(&libraries::name(source)));
    }
    libraries::load(connection, &sources)
}

fn restore_indexes(state: &MeshState, arguments: &Arguments, connection: &mut Connection) -> Result<(), Failure> {
    let is_wanted = |number: u64| {
        arguments.patterns.is_empty() && Database::new(number as i64).is_some_and(|it| arguments.has_database(it))
    };
    let mut definitions: Vec<_> = state.indexes.iter().filter(|index| is_wanted(index.db)).cloned().collect();
    if arguments.keeps_existing() && !definitions.is_empty() {
        let existing = indexes::fetch(connection)?.map_err(Failure::Input)?;
        definitions.retain(|index| !existing.iter().any(|other| other.has_name_of(index)));
    }
    indexes::load(connection, &definitions)
}

/// Writes the chosen keys, and returns their sum.
fn write_ranges(data: &mut Source, arguments: &Arguments, writer: &mut Writer<'_>) -> Result<Sum, Failure> {
    let line = ProgressLine::new(data.ranges(), "restoring");
    let mut sum = Sum::default();
    // The newest value of a key must prevail.
    let mut layers: Vec<usize> = (0..data.layers()).collect();
    if !writer.keeps_existing {
        layers.reverse();
    }
    for layer in layers {
        for range in (0..data.ranges()).map(|range| RangeId(range as u16)) {
            let database = database_of(range, data.sharded_ranges());
            if !arguments.has_database(database) {
                continue;
            }
            let keyspace = data.read(layer, range)?;
            let wall_ms = wall_ms();
            writer.select(database)?;
            for entry in keyspace.keys().filter(|entry| arguments.has_key(entry.key())) {
                // A key that has expired is neither written nor counted in `sum`.
                let Some(key) = extract::key(&keyspace, entry).without_expired(wall_ms) else {
                    writer.expired += 1;
                    continue;
                };
                sum.add(&key);
                writer.put(key)?;
            }
            line.copied(usize::from(range.0) + 1, sum.bytes);
        }
        writer.flush()?;
    }
    Ok(sum)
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
