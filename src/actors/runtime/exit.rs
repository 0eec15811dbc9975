//! The ways in which a node's process exits.

/// Set in the environment of a process that has restarted itself.
pub const RESTARTED_IN_PLACE: &str = "_KEYVAL_RESTARTED_IN_PLACE";

/// How a process exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The process was asked to stop.
    Clean,
    /// The node has left the mesh. The next process in its data directory is a new node.
    Left,
    /// The node has left the mesh, but could not hand over all of its ranges first.
    Dropped,
    /// The node is out of the mesh, and exits with a failure: it was removed while it was down, or it left with unarchived changes.
    Removed,
    /// A fatal error.
    Error,
    /// The mesh has declared this run of the node dead. The process restarts in place, with the same node id and empty memory.
    Restart,
    /// The node was removed and may come back, or has yielded to an older mesh. The process restarts in place, as a new node.
    Rejoin,
}

impl Exit {
    /// The code that stops the actix system. This is not the exit status of the process.
    pub fn code(self) -> i32 {
        self as i32
    }

    pub fn from_code(code: i32) -> Self {
        [Self::Clean, Self::Left, Self::Dropped, Self::Removed, Self::Restart, Self::Rejoin]
            .into_iter()
            .find(|exit| exit.code() == code)
            .unwrap_or(Self::Error)
    }
}
