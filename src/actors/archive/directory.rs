//! The archive that a node owns: whose the one in its data directory is, and what becomes of one that is not to be used.
//!
//! A file beside it names the node, and whether its copies are there or in the archive that all share. An archive that its node had done without
//! for a while would be worth nothing, and so would one that is looked for in another place. Then the node does not start: this is said while
//! all is still there.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use crate::actors::archive::writer;
use crate::archive::{Archive, Embedded, Postgres};
use crate::io::clock;
use crate::io::files;
use crate::io::journal::Journal;
use crate::messages::ownership::Role;
use crate::settings::{ArchiveMode, Settings};
use crate::types::NodeId;

/// Where in the data directory copies are kept.
pub(crate) const ARCHIVE: &str = "archive";

/// Whose they are: a node's id and, where they lie in a database, these words and which.
const OWNER: &str = "node";
const ELSEWHERE: &str = ", elsewhere";

/// Where what this node holds is kept. What another node kept there is put aside.
///
/// # Errors
/// In words for the operator.
pub fn archive(settings: &Settings, journal: &Journal) -> Result<Option<Arc<dyn Archive>>, String> {
    let directory = settings.node.data_dir.join(ARCHIVE);
    let node = journal.identity().node;
    let is_kept = settings.archive.mode != ArchiveMode::Off && settings.node.role == Role::Drone;
    let database = (is_kept && settings.archive.is_shared()).then(|| Postgres::new(&settings.archive.url.0, node));
    let database = database.transpose().map_err(|why| format!("archive.url cannot be used: {why}"))?;
    let place = database.as_ref().map(|database| database.place().to_owned());
    let place = place.as_deref();
    let trouble = |error: std::io::Error| format!("{}: {error}", directory.display());
    let has_one = match owner(&directory, node).map_err(trouble)? {
        Owner::Nobody => false,
        Owner::Another => {
            put_aside(&directory, "old").map_err(trouble)?;
            false
        }
        Owner::Me(known) if is_kept && is_same(&known, place) => true,
        Owner::Me(known) => return Err(worthless(&directory, &known, is_kept.then_some(place))),
    };
    if !is_kept {
        return Ok(None);
    }
    let owned = place.map_or(node.to_string(), |place| format!("{node}{ELSEWHERE}, {place}"));
    let archive = open(&directory, database, has_one)?;
    let owner = directory.join(OWNER);
    if fs::read_to_string(&owner).ok().is_none_or(|known| known != owned) {
        files::replace(&owner, owned.as_bytes(), files::USUAL).map_err(trouble)?;
    }
    Ok(Some(archive))
}

/// In a database, or else in the directory. What a node has in a database that does not count as its own any more is given up first.
fn open(directory: &Path, database: Option<Postgres>, has_one: bool) -> Result<Arc<dyn Archive>, String> {
    let Some(database) = database else {
        let opened = if has_one { Embedded::reopen(directory) } else { Embedded::open(directory) };
        return Ok(Arc::new(opened.map_err(|error| error.to_string())?));
    };
    fs::create_dir_all(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    if !has_one {
        writer::patiently(|| database.disown()).map_err(|error| error.to_string())?;
    }
    Ok(Arc::new(database))
}

/// Whose the archive is that a data directory speaks of.
enum Owner {
    Nobody,
    Another,
    /// This node's own: here, where nothing is said; else in a database, which earlier versions did not name.
    Me(String),
}

fn owner(directory: &Path, node: NodeId) -> std::io::Result<Owner> {
    match fs::read_to_string(directory.join(OWNER)) {
        Ok(known) => {
            let place = known.trim_end().strip_prefix(&node.to_string());
            Ok(place.map_or(Owner::Another, |place| Owner::Me(place.into())))
        }
        // A disk of its own may be empty.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Ok(if Embedded::is_in(directory) { Owner::Another } else { Owner::Nobody })
        }
        Err(error) => Err(error),
    }
}

fn is_same(known: &str, place: Option<&str>) -> bool {
    match (known.strip_prefix(ELSEWHERE), place) {
        (None, None) => true,
        (Some(known), Some(place)) => known.is_empty() || known.strip_prefix(", ") == Some(place),
        _ => false,
    }
}

/// What the operator is told of a node that would do without its archive. `now`: the place that is set, if one is.
fn worthless(directory: &Path, known: &str, now: Option<Option<&str>>) -> String {
    let database = known.strip_prefix(ELSEWHERE).map(|place| place.trim_start_matches(", "));
    let was = match database {
        None => "here".to_owned(),
        Some(place) => format!("in the database {place}"),
    };
    let is = match now {
        None => "archive.mode = off".to_owned(),
        Some(None) => "no archive.url".to_owned(),
        Some(Some(place)) => format!("an archive.url that leads to {place}"),
    };
    let moved = match (database, now) {
        (Some(_), Some(Some(place))) => {
            format!(
                " If that database has moved there: {place} is to stand at the end of {}.",
                directory.join(OWNER).display()
            )
        }
        _ => String::new(),
    };
    let directory = directory.display();
    format!(
        "ArchiveElsewhere: {directory} says that this node has its archive {was}; with {is} it would be worth nothing. put the settings back. \
         To go on without it move {directory} away, at one node after the other, each when `keyval ctl rolling --check` allows it.{moved}"
    )
}

/// This node is none any more: its archive goes, if all is elsewhere. What it could not give away stays where an operator finds it.
pub fn give_up(data_dir: &Path, is_empty: bool) {
    let archive = data_dir.join(ARCHIVE);
    let done = match is_empty {
        _ if !archive.exists() => Ok(()),
        true => remove(&archive),
        false => put_aside(&archive, "left"),
    };
    if let Err(error) = done {
        tracing::warn!("{}: {error}", archive.display());
    }
}

/// Removes an archive, but nothing that lies beside it in its folder.
fn remove(directory: &Path) -> std::io::Result<()> {
    for file in [OWNER].into_iter().chain(Embedded::FILES) {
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

/// An archive that is not to be used any more stays beside the next one.
fn put_aside(directory: &Path, why: &str) -> std::io::Result<()> {
    let name = format!("{why}-{}", clock::wall_ms());
    let mut aside = directory.with_extension(&name);
    if let Err(error) = fs::rename(directory, &aside) {
        if error.kind() != ErrorKind::ResourceBusy {
            return Err(error);
        }
        // A disk of its own stays where it is.
        aside = directory.join(name);
        fs::create_dir(&aside)?;
        for file in [OWNER].into_iter().chain(Embedded::FILES) {
            match fs::rename(directory.join(file), aside.join(file)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
    }
    tracing::warn!("{} is not this node's as it is now, and is put aside as {}", directory.display(), aside.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Secret;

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
        let open = |mode, url| archive(&settings(folder.path(), mode, url), &journal);
        let file = folder.path().join(ARCHIVE).join(Embedded::FILE);
        assert!(open(ArchiveMode::Behind, "").expect("a new one").is_some());
        let elsewhere = "postgres://nobody@127.0.0.1:1/kept";
        for (mode, url, why) in [
            (ArchiveMode::Off, "", "with archive.mode = off"),
            (ArchiveMode::Behind, "nonsense", "archive.url cannot be used"),
            (ArchiveMode::Behind, elsewhere, "leads to 127.0.0.1:1/kept"),
        ] {
            let said = open(mode, url).expect_err("refused");
            assert!(said.contains(why), "{said}");
            assert!(file.exists(), "nothing was moved");
        }
        assert!(open(ArchiveMode::Through, "").expect("its own").is_some());
        for zeros in [0, 1 << 16] {
            fs::write(&file, vec![0; zeros]).expect("written");
            let said = open(ArchiveMode::Behind, "").expect_err("refused");
            assert!(said.contains("ArchiveDamaged") && said.contains("is empty"), "{said}");
        }
        fs::remove_file(&file).expect("removed");
        let said = open(ArchiveMode::Behind, "").expect_err("refused");
        assert!(said.contains("ArchiveDamaged") && !file.exists(), "{said}");
    }

    #[test]
    fn a_database_is_known_by_its_place() {
        assert!(is_same("", None) && !is_same("", Some("a/b")));
        assert!(is_same(", elsewhere", Some("a/b")), "as earlier versions wrote it");
        assert!(is_same(", elsewhere, a/b", Some("a/b")) && !is_same(", elsewhere, a/b", Some("c/b")));
        assert!(!is_same(", elsewhere, a/b", None));
    }

    #[test]
    fn an_archive_of_another_node_is_put_aside() {
        let folder = tempfile::tempdir().expect("a folder");
        let journal = Journal::open(folder.path()).expect("a new one");
        let settings = settings(folder.path(), ArchiveMode::Behind, "");
        drop(archive(&settings, &journal).expect("a new one"));
        fs::write(folder.path().join(ARCHIVE).join(OWNER), "another").expect("written");
        assert!(archive(&settings, &journal).expect("a new one").is_some());
        let names = fs::read_dir(folder.path()).expect("read").map(|entry| entry.expect("read").file_name());
        let aside = names.filter(|name| name.to_string_lossy().starts_with("archive.old-")).count();
        assert_eq!(aside, 1);
    }
}
