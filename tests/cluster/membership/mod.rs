//! Nodes found a mesh, join it, leave it and return.

pub mod founder;
pub mod growth;
pub mod lost_majority;
pub mod preflight;
pub mod rejoin;
pub mod roster;
pub mod supervised;
