//! Lets a node that was removed from the roster, or that yields to an older mesh, come back as a new node.
//!
//! Its journal and archive move into a subfolder, because the data directory may be a mount point. A marker file lists its former peers.
//! A node that starts with the marker and no mesh never founds one, even if its settings say so: it would serve an empty keyspace
//! beside the real one.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use keyval_os::files;
use keyval_settings::Settings;
use keyval_storage::journal;
use keyval_types::NodeId;

use crate::actors::archive::directory::{self, ARCHIVE_DIR};
use crate::actors::state::markers::{SET_ASIDE_PREFIX, set_aside_dir};

/// The file in the data directory that marks a node as rejoining. It lists the former peers' addresses, one per line.
const MARKER_FILE: &str = "rejoin";

/// Makes the next process in `data_dir` a new node that joins the mesh of `peers`. Returns the folder with the old files.
pub fn set_aside(data_dir: &Path, node: NodeId, peers: &[String]) -> io::Result<PathBuf> {
    record_peers(data_dir, peers)?;
    let aside = set_aside_dir(data_dir, node);
    fs::create_dir_all(&aside)?;
    // Move the journal, which holds the node's id, first. After a crash here, the new node sees that the archive has another owner,
    // and moves it away itself.
    fs::rename(data_dir.join(journal::FILE), aside.join(journal::FILE))?;
    if fs::rename(data_dir.join(ARCHIVE_DIR), aside.join(ARCHIVE_DIR)).is_err() {
        // There is no archive, or it is a mount point of its own.
        directory::retire(data_dir, false);
    }
    File::open(&aside)?.sync_all()?;
    File::open(data_dir)?.sync_all()?;
    Ok(aside)
}

/// Deletes the folders that earlier calls of [`set_aside`] have made.
pub fn delete_set_aside(data_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        let is_set_aside = entry.file_name().to_string_lossy().starts_with(SET_ASIDE_PREFIX);
        if is_set_aside && entry.path().join(journal::FILE).exists() {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// Makes the next new node in `data_dir` join the mesh of `peers` instead of founding one.
pub fn record_peers(data_dir: &Path, peers: &[String]) -> io::Result<()> {
    files::replace(&data_dir.join(MARKER_FILE), peers.join("\n").as_bytes(), files::USUAL)
}

/// Keeps a node that is rejoining from founding a mesh. Its former peers stand in for an empty `mesh.join`.
pub fn adjust_settings(settings: &mut Settings) -> Result<(), String> {
    let marker = settings.node.data_dir.join(MARKER_FILE);
    let peers = match fs::read_to_string(&marker) {
        Ok(peers) => peers,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(format!("{}: {error}", marker.display())),
    };
    settings.mesh.found = false;
    if settings.mesh.join.is_empty() {
        settings.mesh.join = peers.split_whitespace().map(str::to_owned).collect();
    }
    if settings.mesh.join.is_empty() {
        return Err(format!(
            "this node was removed from its mesh and knows no member of it; set mesh.join, or delete {} to found a new mesh",
            marker.display()
        ));
    }
    Ok(())
}

/// Removes the `rejoin` marker file, once the node has joined a mesh again.
pub fn finish(data_dir: &Path) {
    let marker = data_dir.join(MARKER_FILE);
    if let Err(error) = fs::remove_file(&marker)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!("cannot remove {}: {error}", marker.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_founder_joins_its_former_peers_and_keeps_its_old_files() {
        let folder = tempfile::tempdir().unwrap();
        let data_dir = folder.path();
        fs::write(data_dir.join(journal::FILE), "journal").unwrap();
        fs::create_dir(data_dir.join(ARCHIVE_DIR)).unwrap();
        let aside = set_aside(data_dir, NodeId(7), &["a:1".into(), "b:2".into()]).unwrap();
        for name in [journal::FILE, ARCHIVE_DIR] {
            assert!(aside.join(name).exists() && !data_dir.join(name).exists(), "{name}");
        }
        let adjusted = |join: &[&str]| {
            let mut settings = Settings::default();
            settings.node.data_dir = data_dir.to_owned();
            (settings.mesh.found, settings.mesh.join) = (true, join.iter().map(ToString::to_string).collect());
            adjust_settings(&mut settings).unwrap();
            (settings.mesh.found, settings.mesh.join.join(","))
        };
        assert_eq!(adjusted(&[]), (false, "a:1,b:2".into()));
        assert_eq!(adjusted(&["c:3"]), (false, "c:3".into()));
        finish(data_dir);
        assert_eq!(adjusted(&[]), (true, String::new()));
    }

    #[test]
    fn only_the_folders_of_earlier_nodes_are_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let data_dir = folder.path();
        fs::write(data_dir.join(journal::FILE), "earlier").unwrap();
        let aside = set_aside(data_dir, NodeId(7), &[]).unwrap();
        fs::write(data_dir.join(journal::FILE), "current").unwrap();
        fs::create_dir(data_dir.join("removed-by-hand")).unwrap();
        delete_set_aside(data_dir).unwrap();
        assert!(!aside.exists());
        assert!(data_dir.join(journal::FILE).exists() && data_dir.join("removed-by-hand").exists());
    }
}
