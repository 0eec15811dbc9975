//! The tools that test a mesh: `keyval bench` and `keyval chaos`.

pub mod bench;
pub mod chaos;
