//! `keyval restore --exact`: the plan, the deletion and the comparison that make a mesh's keys equal to a source's.
//!
//! The keys that differ are deleted before any is written, so the mesh never needs more memory than
//! it does before or afterwards. Nothing is changed before a backup of the whole mesh is complete.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use keyval_client::{ClientError, command};
use keyval_engine::keyspace::Keyspace;
use keyval_engine::values::Kind;
use keyval_os::clock::wall_ms;
use keyval_os::files;
use keyval_types::{Database, RangeId, Slot};

use super::comparison::{Comparison, Difference, Side};
use super::present::ask;
use super::room::Footprint;
use super::selection::{Selection, Unmatched};
use crate::backup::connection::Connection;
use crate::backup::folder::{Data, FolderError};
use crate::backup::heads::Heads;
use crate::backup::permissions::Permissions;
use crate::backup::reading::MeshReader;
use crate::backup::source::Source;
use crate::backup::staging::{MAX_CLOCK_SKEW_MS, temporary_name};
use crate::backup::value::Key;
use crate::backup::{Failure, copy, database_of, describe_mesh, extract, temporary_folder};

const DELETIONS_PER_ROUND: usize = 1_000;

/// How many differences are named.
const MAX_NAMED: u64 = 20;

/// What a restore has to change, and whether it can.
pub struct Plan {
    comparison: Comparison,
    pub footprint: Footprint,
    /// The keys that only the mesh has, that only the source has, and that both have with other values.
    pub surplus: u64,
    pub missing: u64,
    pub changed: u64,
}

impl Plan {
    /// Reads all of the source and the mesh. Fails if the user may not write the keys.
    pub fn make(source: &mut Source, selection: &Selection, connection: &mut Connection) -> Result<Self, Failure> {
        let mut footprint = Footprint::default();
        let mut unmatched = Unmatched::new(selection);
        let mut samples: BTreeMap<(Database, &str), (Kind, Bytes)> = BTreeMap::new();
        let comparison = compare_with(source, selection, 0, connection, |range, database, key| {
            footprint.add(range, &key);
            unmatched.note(database, &key.name);
            samples.entry((database, key.value.type_name())).or_insert_with(|| (key.value.kind(), key.name));
        })?;
        if let Some(error) = unmatched.error() {
            return Err(Failure::Input(format!("{error}. Nothing was restored")));
        }
        let mut permissions = Permissions::of(connection)?;
        for ((database, _), (kind, name)) in samples {
            probes(kind, &name).iter().try_for_each(|probe| permissions.check(database.number() as u64, probe))?;
        }
        let mut plan = Self { comparison, footprint, surplus: 0, missing: 0, changed: 0 };
        plan.comparison.differences(|differences| {
            plan.surplus += differences.iter().filter(|it| !it.is_in_source).count() as u64;
            plan.missing += differences.iter().filter(|it| !it.is_in_mesh).count() as u64;
            plan.changed += differences.iter().filter(|it| it.is_in_source && it.is_in_mesh).count() as u64;
            let Some(key) = differences.iter().find(|it| it.is_in_mesh) else { return Ok(()) };
            permissions.check(key.database.number() as u64, &["DEL".into(), key.name.clone()])
        })?;
        Ok(plan)
    }

    /// Deletes the mesh's keys that the source lacks, or has with another value.
    pub fn delete_differing(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        let mut heads = Heads::new(connection);
        self.comparison.differences(|mut differences| {
            differences.retain(|difference| difference.is_in_mesh);
            let databases = differences.chunk_by(|one, other| one.database == other.database);
            for keys in databases.flat_map(|keys| keys.chunks(DELETIONS_PER_ROUND)) {
                heads.select(keys[0].database);
                let delete = |key: &Difference| (Slot::of_key(&key.name), command(&[b"DEL", &key.name[..]]));
                for answer in ask(&mut heads, &keys.iter().map(delete).collect::<Vec<_>>())? {
                    answer.map_err(ClientError::Refused)?;
                }
            }
            Ok(())
        })
    }
}

/// Commands like those that write a key of this type.
fn probes(kind: Kind, name: &Bytes) -> Vec<Vec<Bytes>> {
    let temporary = temporary_name(Slot::of_key(name));
    let (verb, arguments): (&str, &[&str]) = match kind {
        Kind::String => return vec![vec!["SET".into(), name.clone(), "value".into()]],
        Kind::List => ("RPUSH", &["element"]),
        Kind::Set => ("SADD", &["member"]),
        Kind::Hash => ("HSET", &["field", "value"]),
        Kind::SortedSet => ("ZADD", &["1", "member"]),
        Kind::Stream => ("XADD", &["*", "field", "value"]),
        Kind::Json => ("JSON.SET", &["$", "1"]),
        Kind::Bloom => ("BF.LOADCHUNK", &["1", "data"]),
    };
    let build = [verb.into(), temporary.clone()].into_iter().chain(arguments.iter().map(|it| Bytes::from(*it)));
    vec![build.collect(), vec!["RENAME".into(), temporary, name.clone()]]
}

/// Collects the chosen keys of both sides, without what expires within `margin_ms`. `on_key` gets those of the source.
fn compare_with(
    source: &mut Source,
    selection: &Selection,
    margin_ms: u64,
    connection: &mut Connection,
    mut on_key: impl FnMut(RangeId, Database, Key),
) -> Result<Comparison, Failure> {
    let mut comparison = Comparison::new();
    let reader = MeshReader::open(connection)?;
    let horizon_ms = wall_ms() + margin_ms;
    for range in (0..reader.ranges() as u16).map(RangeId) {
        let (database, keyspace) = reader.read(connection, range)?;
        if selection.has_database(database) {
            chosen(&keyspace, selection, horizon_ms).try_for_each(|key| comparison.add(Side::Mesh, database, &key))?;
        }
    }
    reader.finish(connection)?;
    for range in (0..source.ranges() as u16).map(RangeId) {
        let database = database_of(range, source.sharded_ranges());
        if selection.has_database(database) {
            let keyspace = source.read(0, range)?;
            for key in chosen(&keyspace, selection, horizon_ms) {
                comparison.add(Side::Source, database, &key)?;
                on_key(range, database, key);
            }
        }
    }
    Ok(comparison)
}

fn chosen<'a>(keyspace: &'a Keyspace, selection: &'a Selection, horizon_ms: u64) -> impl Iterator<Item = Key> {
    let entries = keyspace.keys().filter(|entry| selection.has_key(entry.key()));
    entries.filter_map(move |entry| extract::key(keyspace, entry).without_expired(horizon_ms))
}

/// Reads the mesh again, and names the keys in which it differs from the source. A cache may lack keys.
pub fn compare(
    source: &mut Source,
    selection: &Selection,
    is_cache: bool,
    connection: &mut Connection,
) -> Result<Option<String>, Failure> {
    let mut comparison = compare_with(source, selection, MAX_CLOCK_SKEW_MS, connection, |_, _, _| ())?;
    let mut count = 0;
    let mut names = String::new();
    comparison.differences(|differences| {
        for difference in differences.iter().filter(|difference| difference.is_in_mesh || !is_cache) {
            count += 1;
            if count <= MAX_NAMED {
                let _ = write!(names, "\n  {difference}");
            }
        }
        Ok(())
    })?;
    let advice = "Stop the clients that write, and run the command again";
    Ok((count > 0).then(|| format!("{count} keys differ from the source after the restore:{names}\n{advice}")))
}

/// Backs the mesh up into a new directory under `parent`, and reads the result back.
pub fn save_mesh(parent: Option<&Path>, connection: &mut Connection) -> Result<PathBuf, Failure> {
    let parent = parent.map_or_else(temporary_folder, Path::to_owned);
    let mut save = || {
        let create = || tempfile::Builder::new().prefix("keyval-before-restore-").tempdir_in(&parent);
        let folder = files::create_directory(&parent, files::USUAL).and_then(|()| create());
        let folder = folder.and_then(|folder| files::sync_name(folder.path()).map(|()| folder));
        let folder = folder.map_err(|error| FolderError::Io { path: parent.clone(), error })?;
        let mesh = describe_mesh(connection)?;
        copy(connection, mesh, folder.path())?;
        Data::open(folder.path())?;
        Ok(folder.keep())
    };
    save().map_err(|failure: Failure| {
        Failure::Input(format!(
            "cannot back up the mesh first: {failure}. Nothing was restored. --save DIRECTORY chooses another place"
        ))
    })
}
