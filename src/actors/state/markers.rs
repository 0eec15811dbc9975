//! Files in the data directory that name a mesh which this node has founded. A simulated node has none.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use keyval_os::files;
use keyval_types::{MeshId, NodeId};

use crate::actors::state::node::Node;

#[derive(Clone, Copy)]
pub enum Marker {
    /// This node has founded the mesh, but not all `mesh.join` addresses have answered as its members. If one belongs to an older
    /// mesh, this node joins that one instead.
    Unconfirmed,
    /// This node has given up this mesh, and must not join its remaining members.
    Abandoned,
}

impl Marker {
    pub fn file_name(self) -> &'static str {
        match self {
            Self::Unconfirmed => "unconfirmed-mesh",
            Self::Abandoned => "abandoned-mesh",
        }
    }

    fn path(self, node: &Node) -> Option<PathBuf> {
        node.environment.has_files().then(|| node.settings.node.data_dir.join(self.file_name()))
    }

    /// The mesh id in the marker file. `None` if the file is missing or unreadable.
    pub fn read(self, node: &Node) -> Option<MeshId> {
        let text = fs::read_to_string(self.path(node)?).ok()?;
        u128::from_str_radix(text.trim(), 16).ok().map(MeshId)
    }

    pub fn write(self, node: &Node, mesh: MeshId) -> Result<(), String> {
        let Some(path) = self.path(node) else { return Ok(()) };
        files::replace(&path, mesh.to_string().as_bytes(), files::USUAL)
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    pub fn remove(self, node: &Node) -> Result<(), String> {
        let Some(path) = self.path(node) else { return Ok(()) };
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed
                .and_then(|()| fs::File::open(&node.settings.node.data_dir)?.sync_all())
                .map_err(|error| format!("cannot remove {}: {error}", path.display())),
        }
    }
}

/// How the names of the folders of [`set_aside_dir`] begin.
pub const SET_ASIDE_PREFIX: &str = "removed-";

/// The folder that receives the files of `node` when its process restarts as a new node.
pub fn set_aside_dir(data_dir: &Path, node: NodeId) -> PathBuf {
    data_dir.join(format!("{SET_ASIDE_PREFIX}{node}"))
}
