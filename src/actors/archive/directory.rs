//! The archive folder in the data directory: which node owns it, and what happens to an archive that must not be used.
//!
//! An owner file names the node and says whether its data is in this folder or in a database. An archive that misses a
//! period of writes is useless. So a node refuses to start if its archive was turned off or points elsewhere, while the
//! data is still intact.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyval_messages::ownership::Role;
use keyval_os::clock;
use keyval_os::files;
use keyval_settings::{ArchiveMode, Buffers, Settings};
use keyval_storage::archive::{Archive, Embedded, Postgres};
use keyval_storage::journal::Journal;
use keyval_storage::ring::Rings;
use keyval_types::NodeId;

use crate::actors::archive::reader;
use crate::actors::state::archive::OpenedArchive;

/// The archive's folder within the data directory.
pub(crate) const ARCHIVE_DIR: &str = "archive";

/// Records the id of the node that owns the archive. If the data is in a database, `ELSEWHERE` and its location follow the id.
const OWNER_FILE: &str = "node";
const ELSEWHERE: &str = ", elsewhere";

/// The archive that the settings ask for, and what its folder holds. Making a plan changes nothing.
struct Plan {
    directory: PathBuf,
    is_enabled: bool,
    database: Option<Postgres>,
    owner: Owner,
}

impl Plan {
    /// Fails if the settings would abandon this node's archive.
    fn new(settings: &Settings, node: NodeId) -> Result<Self, String> {
        let directory = settings.node.data_dir.join(ARCHIVE_DIR);
        let is_enabled = settings.archive.mode != ArchiveMode::Off && settings.node.role == Role::Drone;
        let database =
            (is_enabled && settings.archive.is_shared()).then(|| Postgres::new(&settings.archive.url.0, node));
        let database = database.transpose().map_err(|reason| format!("archive.url cannot be used: {reason}"))?;
        let location = database.as_ref().map(Postgres::place);
        let owner = owner(&directory, node).map_err(|error| format!("{}: {error}", directory.display()))?;
        if let Owner::ThisNode(recorded) = &owner
            && !(is_enabled && is_same_location(recorded, location))
        {
            return Err(location_changed(&directory, recorded, is_enabled.then_some(location)));
        }
        Ok(Self { directory, is_enabled, database, owner })
    }
}

/// Checks that [`open`] would succeed and that a database answers, without writing. A running node may have the archive in use.
pub fn check(settings: &Settings, journal: &Journal, is_in_use: bool) -> Result<(), String> {
    let Plan { directory, is_enabled, database, owner } = Plan::new(settings, journal.identity().node)?;
    let writable = |path: &Path| files::check_directory(path).map_err(|error| format!("{}: {error}", path.display()));
    match owner {
        Owner::None if is_enabled => writable(&directory)?,
        Owner::OtherNode => writable(&settings.node.data_dir)?,
        Owner::ThisNode(_) if database.is_none() => {
            Embedded::check_files(&directory, is_in_use).map_err(|error| error.to_string())?;
        }
        Owner::None | Owner::ThisNode(_) => {}
    }
    database.map_or(Ok(()), |database| database.check_access().map_err(|error| error.to_string()))
}

/// Opens this node's archive, if it has one. Another node's archive in its place is moved aside.
pub fn open(settings: &Settings, journal: &Journal) -> Result<Option<OpenedArchive>, String> {
    let node = journal.identity().node;
    let Plan { directory, is_enabled, database, owner } = Plan::new(settings, node)?;
    let describe = |error: std::io::Error| format!("{}: {error}", directory.display());
    if matches!(owner, Owner::OtherNode) {
        move_aside(&directory, "old").map_err(describe)?;
    }
    if !is_enabled {
        return Ok(None);
    }
    let location = database.as_ref().map(Postgres::place);
    let owner_line = location.map_or(node.to_string(), |location| format!("{node}{ELSEWHERE}, {location}"));
    let exists = matches!(owner, Owner::ThisNode(_));
    let backend = open_backend(settings, &directory, database, exists)?;
    let owner = directory.join(OWNER_FILE);
    if fs::read_to_string(&owner).ok().is_none_or(|recorded| recorded != owner_line) {
        files::replace(&owner, owner_line.as_bytes(), files::USUAL).map_err(describe)?;
    }
    if let Some(mesh) = journal.mesh() {
        backend.join(mesh);
    }
    let rings = if exists { Rings::open(&directory).map_err(describe)? } else { Rings::new(&directory) };
    let replay = reader::replay(&*backend, &rings).map_err(|why| format!("cannot start without the archive: {why}"))?;
    let current = journal.identity().incarnation;
    // A database that has failed over may lack what it had confirmed.
    let has_lost_writes = settings.archive.is_shared() && replay.has_gap;
    let intact_since =
        if has_lost_writes { current } else { rings.intact_since(journal.previous_incarnation(), current) };
    Ok(Some(OpenedArchive { backend, rings, intact_since, replay: Arc::new(replay) }))
}

/// Opens the database if one is configured, or else the embedded archive. Unless the archive `exists` already, rows that this
/// node left in the database earlier are stale, so they are disowned first.
fn open_backend(
    settings: &Settings,
    directory: &Path,
    database: Option<Postgres>,
    exists: bool,
) -> Result<Arc<dyn Archive>, String> {
    let Some(database) = database else {
        let memory = Buffers::of(settings).compaction;
        let opened =
            if exists { Embedded::reopen_within(directory, memory) } else { Embedded::open_within(directory, memory) };
        return Ok(Arc::new(opened.map_err(|error| error.to_string())?));
    };
    files::create_directory(directory, files::USUAL).map_err(|error| format!("{}: {error}", directory.display()))?;
    if !exists {
        reader::with_retries(|| database.disown()).map_err(|error| error.to_string())?;
    }
    Ok(Arc::new(database))
}

enum Owner {
    None,
    OtherNode,
    /// This node owns the archive. Holds what follows the id in the owner file: nothing for the embedded archive, else `ELSEWHERE`
    /// and an optional database location.
    ThisNode(String),
}

fn owner(directory: &Path, node: NodeId) -> std::io::Result<Owner> {
    match fs::read_to_string(directory.join(OWNER_FILE)) {
        Ok(recorded) => {
            let location = recorded.trim_end().strip_prefix(&node.to_string());
            Ok(location.map_or(Owner::OtherNode, |location| Owner::ThisNode(location.into())))
        }
        // Without an owner file, only archive files show that the folder is in use. It may be just an empty mount point.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Ok(if Embedded::exists_in(directory) { Owner::OtherNode } else { Owner::None })
        }
        Err(error) => Err(error),
    }
}

fn is_same_location(recorded: &str, location: Option<&str>) -> bool {
    match (recorded.strip_prefix(ELSEWHERE), location) {
        (None, None) => true,
        (Some(recorded), Some(location)) => recorded.is_empty() || recorded.strip_prefix(", ") == Some(location),
        _ => false,
    }
}

/// The error for settings that would abandon the archive. `now` is `None` if archiving is off, and otherwise holds the
/// configured database, if any.
fn location_changed(directory: &Path, recorded: &str, now: Option<Option<&str>>) -> String {
    let database = recorded.strip_prefix(ELSEWHERE).map(|location| location.trim_start_matches(", "));
    let was = match database {
        None => "in that folder".to_owned(),
        Some(location) => format!("in the database {location}"),
    };
    let is = match now {
        None => "archive.mode = off".to_owned(),
        Some(None) => "no archive.url".to_owned(),
        Some(Some(location)) => format!("an archive.url that points to {location}"),
    };
    let moved = match (database, now) {
        (Some(_), Some(Some(location))) => {
            format!(
                " If the database itself has moved, replace the location at the end of {} with {location}.",
                directory.join(OWNER_FILE).display()
            )
        }
        _ => String::new(),
    };
    let directory = directory.display();
    format!(
        "ArchiveElsewhere: {directory} records that this node's archive is {was}; starting with {is} would make that \
         archive useless. Restore the previous settings. To continue without the archive, move {directory} away, \
         one node at a time, each when `keyval ctl rolling --check` allows it.{moved}"
    )
}

/// Cleans up after the node has left the mesh. The archive is deleted if the node was drained, and otherwise moved
/// aside for the operator.
pub fn retire(data_dir: &Path, is_drained: bool) {
    let archive = data_dir.join(ARCHIVE_DIR);
    let done = match is_drained {
        _ if !archive.exists() => Ok(()),
        true => remove(&archive),
        false => move_aside(&archive, "left"),
    };
    if let Err(error) = done {
        tracing::warn!("{}: {error}", archive.display());
    }
}

/// The names of the files that an archive may have.
pub fn files_in(directory: &Path) -> impl Iterator<Item = String> + use<> {
    [OWNER_FILE.to_owned()].into_iter().chain(Rings::files_in(directory)).chain(Embedded::FILES.map(String::from))
}

/// Deletes the archive's own files, and the folder if nothing else is in it.
fn remove(directory: &Path) -> std::io::Result<()> {
    for file in files_in(directory) {
        match fs::remove_file(directory.join(file)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    match fs::remove_dir(directory) {
        Err(error) if !matches!(error.kind(), ErrorKind::DirectoryNotEmpty | ErrorKind::ResourceBusy) => Err(error),
        _ => Ok(()),
    }
}

/// Renames an archive that must no longer be used.
fn move_aside(directory: &Path, reason: &str) -> std::io::Result<()> {
    let name = format!("{reason}-{}", clock::wall_ms());
    let mut aside = directory.with_extension(&name);
    if let Err(error) = fs::rename(directory, &aside) {
        if error.kind() != ErrorKind::ResourceBusy {
            return Err(error);
        }
        // A mount point cannot be renamed, so move the files into a subfolder.
        aside = directory.join(name);
        fs::create_dir(&aside)?;
        for file in files_in(directory) {
            match fs::rename(directory.join(&file), aside.join(&file)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
    }
    tracing::warn!(
        "the archive {} no longer belongs to this node; moved it to {}",
        directory.display(),
        aside.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use keyval_settings::Secret;

    use super::*;

    fn settings(data_dir: &Path, mode: ArchiveMode, url: &str) -> Settings {
        let mut settings = Settings::default();
        settings.node.data_dir = data_dir.to_owned();
        (settings.archive.mode, settings.archive.url) = (mode, Secret(url.into()));
        settings
    }

    #[test]
    fn a_node_does_not_start_without_its_own_archive() {
        let folder = tempfile::tempdir().expect("a folder");
        let journal = Journal::open(folder.path()).expect("a new one");
        let open = |mode, url| open(&settings(folder.path(), mode, url), &journal);
        let file = folder.path().join(ARCHIVE_DIR).join(Embedded::FILE);
        assert!(open(ArchiveMode::Behind, "").expect("a new one").is_some());
        let elsewhere = "postgres://nobody@127.0.0.1:1/kept";
        for (mode, url, reason) in [
            (ArchiveMode::Off, "", "with archive.mode = off"),
            (ArchiveMode::Behind, "nonsense", "archive.url cannot be used"),
            (ArchiveMode::Behind, elsewhere, "points to 127.0.0.1:1/kept"),
        ] {
            let message = open(mode, url).expect_err("refused");
            assert!(message.contains(reason), "{message}");
            assert!(file.exists(), "nothing was moved");
        }
        assert!(open(ArchiveMode::Through, "").expect("its own").is_some());
        for zeros in [0, 1 << 16] {
            fs::write(&file, vec![0; zeros]).expect("written");
            let message = open(ArchiveMode::Behind, "").expect_err("refused");
            assert!(message.contains("ArchiveDamaged") && message.contains("is empty"), "{message}");
        }
        fs::remove_file(&file).expect("removed");
        let message = open(ArchiveMode::Behind, "").expect_err("refused");
        assert!(message.contains("ArchiveDamaged") && !file.exists(), "{message}");
    }

    #[test]
    fn a_database_is_identified_by_its_location() {
        assert!(is_same_location("", None) && !is_same_location("", Some("a/b")));
        assert!(is_same_location(", elsewhere", Some("a/b")), "an owner file without a location matches any database");
        assert!(
            is_same_location(", elsewhere, a/b", Some("a/b")) && !is_same_location(", elsewhere, a/b", Some("c/b"))
        );
        assert!(!is_same_location(", elsewhere, a/b", None));
    }

    #[test]
    fn an_archive_of_another_node_is_moved_aside() {
        let folder = tempfile::tempdir().expect("a folder");
        let journal = Journal::open(folder.path()).expect("a new one");
        let settings = settings(folder.path(), ArchiveMode::Behind, "");
        drop(open(&settings, &journal).expect("a new one"));
        fs::write(folder.path().join(ARCHIVE_DIR).join(OWNER_FILE), "another").expect("written");
        assert!(open(&settings, &journal).expect("a new one").is_some());
        let names = fs::read_dir(folder.path()).expect("read").map(|entry| entry.expect("read").file_name());
        let aside = names.filter(|name| name.to_string_lossy().starts_with("archive.old-")).count();
        assert_eq!(aside, 1);
    }
}
