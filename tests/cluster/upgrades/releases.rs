//! The previous release, which works with this build, and the one before, which is refused. `tests/released-binary.sh` builds them.

mod data;
mod permissions;
mod routes;
mod tools;

use std::fs;
use std::path::{Path, PathBuf};

use keyval_types::FeatureLevel;

#[derive(Clone, Copy)]
pub struct Release {
    pub version: &'static str,
    /// The highest feature level that it supports.
    pub level: FeatureLevel,
}

pub const V0_6: Release = Release { version: "0.6.0", level: FeatureLevel(12) };
pub const V0_7: Release = Release { version: "0.7.0", level: FeatureLevel(13) };

impl Release {
    pub fn binary(self) -> PathBuf {
        self.find_binary().unwrap_or_else(|| panic!("run tests/released-binary.sh {} first", self.version))
    }

    fn find_binary(self) -> Option<PathBuf> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/released");
        fs::canonicalize(folder.join(format!("keyval-{}", self.version))).ok()
    }
}

pub fn is_released_binary(path: &Path) -> bool {
    [V0_6, V0_7].iter().any(|release| release.find_binary().is_some_and(|binary| binary == path))
}
