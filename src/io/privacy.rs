//! Keeps a node's files from other users of the host.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::Mode;

use keyval_storage::journal;

/// The permission bits of users outside the owner's group.
const WORLD: u32 = 0o007;

/// How the names of a node's own entries in its data directory begin.
const OWN_NAMES: &[&str] = &[
    journal::FILE,
    "abandoned-mesh",
    "archive",
    "backup-staging",
    "claimed-by",
    "console-history",
    "drained",
    "leaving",
    "rejoin",
    "removed-",
    "slowest.",
    "unconfirmed-mesh",
];

/// Makes every file and directory that this process creates private to its user.
pub fn create_files_privately() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Takes world access from the node's entries in an existing data directory, and from the directory itself unless it has other uses.
///
/// # Errors
/// When the directory cannot be listed, or an entry belongs to another user.
pub fn protect(data_dir: &Path) -> io::Result<()> {
    let mut has_other_uses = false;
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if OWN_NAMES.iter().any(|own| name.to_string_lossy().starts_with(own)) {
            deny_world(&entry.path())?;
        } else {
            has_other_uses |= name != "lost+found";
        }
    }
    if has_other_uses { Ok(()) } else { deny_world(data_dir) }
}

fn deny_world(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & WORLD == 0 { Ok(()) } else { fs::set_permissions(path, Permissions::from_mode(mode & !WORLD)) }
}
