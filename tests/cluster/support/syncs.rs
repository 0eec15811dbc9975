//! Watches, delays and fails the syncs of nodes, through a preloaded library.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::mesh::Plan;

pub struct Syncs {
    folder: TempDir,
}

impl Syncs {
    pub fn build() -> Self {
        // A memory file system may forbid executable mappings.
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let library = folder.path().join("syncs.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/support/syncs.c");
        let compiler =
            Command::new("cc").args(["-Wall", "-Werror", "-shared", "-fPIC", source, "-o"]).arg(&library).status();
        assert!(compiler.expect("a C compiler").success());
        Self { folder }
    }

    pub fn preload(&self, plan: Plan) -> Plan {
        let folder = self.folder.path().to_str().unwrap();
        // The loader splits LD_PRELOAD at spaces, so the library is found by its search path.
        plan.with("LD_PRELOAD", "syncs.so").with("LD_LIBRARY_PATH", folder).with("SYNCS_DIR", folder)
    }

    pub fn delay(&self, node: &str, milliseconds: u32) {
        fs::write(self.folder.path().join(node), milliseconds.to_string()).unwrap();
    }

    /// Makes every sync of this file fail, and of no other.
    pub fn fail(&self, path: &Path) {
        fs::write(self.folder.path().join("failing"), path.to_str().unwrap()).unwrap();
    }

    /// The files and directories that any node has tried to sync, in order.
    pub fn log(&self) -> Vec<PathBuf> {
        fs::read_to_string(self.folder.path().join("log")).unwrap_or_default().lines().map(PathBuf::from).collect()
    }
}
