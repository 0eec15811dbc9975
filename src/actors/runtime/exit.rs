//! The ways in which a node's process exits.

/// How a process exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The process was asked to stop.
    Clean,
    /// The node has left the mesh. The next process in its data directory is a new node.
    Left,
    /// Like `Left`, but the node could not hand over all of its ranges.
    Dropped,
    /// The mesh removed the node during a long absence. The process should be restarted, as a new node.
    Removed,
    /// A fatal error.
    Error,
    /// The mesh has given up on this incarnation. The process restarts in place, with empty memory.
    Restart,
}

impl Exit {
    /// The code that stops the actix system. This is not the exit status of the process.
    pub fn code(self) -> i32 {
        self as i32
    }

    pub fn from_code(code: i32) -> Self {
        [Self::Clean, Self::Left, Self::Dropped, Self::Removed, Self::Restart]
            .into_iter()
            .find(|exit| exit.code() == code)
            .unwrap_or(Self::Error)
    }
}
