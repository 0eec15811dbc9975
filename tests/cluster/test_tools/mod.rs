//! The tools that test a mesh: `keyval-lab bench` and `keyval-lab chaos`.

pub mod bench;
pub mod chaos;
