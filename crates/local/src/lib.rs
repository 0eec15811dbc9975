//! Runs a mesh of node processes on this machine, for `keyval local`, `keyval-lab chaos` and `keyval-lab bench`.
//!
//! [`layout`] assigns ports and directories, [`nodes`] starts and stops the processes, and [`ready`] checks whether they form a
//! mesh. Nodes are started from the current executable, which must be the `keyval` binary.

pub mod layout;
pub mod nodes;
pub mod ready;
pub mod stop;
