//! The released versions that this build must upgrade from. `tests/released-binary.sh` builds their binaries.
//!
//! Their tools must also work on a mesh of this build.

mod data;
mod permissions;
mod protocol;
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

pub const V0_1: Release = Release { version: "0.1.0", level: FeatureLevel::BASE };
pub const V0_2: Release = Release { version: "0.2.0", level: FeatureLevel(8) };
pub const V0_3: Release = Release { version: "0.3.0", level: FeatureLevel(9) };
pub const V0_4: Release = Release { version: "0.4.0", level: FeatureLevel(10) };
pub const V0_5: Release = Release { version: "0.5.0", level: FeatureLevel(11) };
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
    is_binary_of(&[V0_1, V0_2, V0_3, V0_4, V0_5, V0_6, V0_7], path)
}

/// Whether the binary is of a release that is always spread, and refuses `placement.spread`.
pub fn predates_packing(path: &Path) -> bool {
    is_binary_of(&[V0_1, V0_2, V0_3], path)
}

fn is_binary_of(releases: &[Release], path: &Path) -> bool {
    releases.iter().any(|release| release.find_binary().is_some_and(|binary| binary == path))
}
