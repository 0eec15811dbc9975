//! Gives each node a numbered folder of its own in a data directory that several share (`node.share_data_dir`).
//!
//! The replicas of a Compose service have one volume, and nothing in a new container says which
//! container it replaces. So a node claims a folder that no running node has locked:
//!
//! 1. The one that it has claimed before under its name.
//! 2. Otherwise the one with the longest Raft log. A node that was scaled away has a shorter log
//!    than the nodes that stayed, so its folder is taken only when the mesh grows again.
//! 3. Otherwise a new one.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use keyval_os::files;
use keyval_settings::Settings;
use keyval_storage::journal;
use keyval_types::NodeId;

/// The file in each folder with the name of the node that has claimed it last.
const NAME_FILE: &str = "claimed-by";

/// The lock on a folder. It ends with the process.
pub struct Claim {
    _lock: File,
}

/// Claims a folder, and makes it the node's `node.data_dir`.
pub fn claim(settings: &mut Settings) -> Result<Claim, String> {
    let shared = settings.node.data_dir.clone();
    let (folder, claim) = claim_in(&shared, &own_name(settings)).map_err(|error| describe(&shared, &error))?;
    settings.node.data_dir = folder;
    Ok(claim)
}

/// Makes the folder that the node has claimed before, if any, its `node.data_dir`. Changes no file.
pub fn find_own(settings: &mut Settings) -> Result<(), String> {
    let shared = settings.node.data_dir.clone();
    let folders = folders(&shared).map_err(|error| describe(&shared, &error))?;
    let name = own_name(settings);
    settings.node.data_dir = folders.into_iter().find(|folder| was_claimed_by(folder, &name)).unwrap_or(shared);
    Ok(())
}

fn claim_in(shared: &Path, name: &str) -> io::Result<(PathBuf, Claim)> {
    files::create_directory(shared, files::USUAL)?;
    // Nodes choose one at a time, so a folder is locked only by its owner or by this node.
    let turn = File::open(shared)?;
    turn.lock()?;
    let mut free = Vec::new();
    for folder in folders(shared)? {
        match File::open(&folder)?.try_lock() {
            Ok(()) => free.push(folder),
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    // A journal that cannot be read comes last. The node that gets it reports the reason.
    let log_length = |folder: &Path| journal::inspect(folder).map_or(0, |journal| journal.recovered.last_index());
    let best = free.into_iter().max_by_key(|folder| (was_claimed_by(folder, name), log_length(folder)));
    let unused = || (1..).map(|number: u32| shared.join(number.to_string())).find(|folder| !folder.exists());
    let folder = best.or_else(unused).expect("a number is unused");
    files::create_directory(&folder, files::PRIVATE)?;
    let lock = File::open(&folder)?;
    lock.try_lock()?;
    // Without this write, a node can still start on a full disk.
    if !was_claimed_by(&folder, name) {
        files::replace(&folder.join(NAME_FILE), name.as_bytes(), files::USUAL)?;
    }
    Ok((folder, Claim { _lock: lock }))
}

/// The numbered folders in the shared directory.
fn folders(shared: &Path) -> io::Result<Vec<PathBuf>> {
    if shared.join(journal::FILE).exists() {
        return Err(io::Error::other("it holds the files of one node; move them into a folder named 1 in it"));
    }
    let entries = match fs::read_dir(shared) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let numbered = entries.iter().filter(|entry| entry.file_name().to_string_lossy().parse::<u32>().is_ok());
    Ok(numbered.map(fs::DirEntry::path).collect())
}

fn was_claimed_by(folder: &Path, name: &str) -> bool {
    fs::read_to_string(folder.join(NAME_FILE)).is_ok_and(|claimant| claimant == name)
}

/// The node has no id yet, which a name needs only on a host without one.
fn own_name(settings: &Settings) -> String {
    settings.name(NodeId(0))
}

fn describe(shared: &Path, error: &io::Error) -> String {
    format!("node.data_dir = {}, with node.share_data_dir: {error}", shared.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_nodes_have_different_folders_and_each_gets_its_own_back() {
        let shared = tempfile::tempdir().unwrap();
        let claim = |name| claim_in(shared.path(), name).unwrap();
        let claims = ["a", "b", "c"].map(claim);
        assert_eq!(
            claims.each_ref().map(|(folder, _)| folder.clone()),
            ["1", "2", "3"].map(|it| shared.path().join(it))
        );
        drop(claims);
        for (name, folder) in [("b", "2"), ("a", "1"), ("c", "3")] {
            assert_eq!(claim(name).0, shared.path().join(folder));
        }
    }

    #[test]
    fn the_directory_of_a_single_node_is_refused() {
        let shared = tempfile::tempdir().unwrap();
        fs::write(shared.path().join(journal::FILE), "").unwrap();
        assert!(claim_in(shared.path(), "a").is_err_and(|error| error.to_string().contains("move them")));
    }
}
