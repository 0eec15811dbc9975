//! Process-level helpers that the node and the command-line tools share. Nothing here knows about a mesh.

pub mod allocator;
pub mod cgroup;
pub mod clock;
pub mod files;
pub mod limits;
pub mod output;
pub mod parent;
pub mod signals;
pub mod text;
