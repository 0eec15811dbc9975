//! What the tests share: meshes of real processes, clients, loads and stand-ins.

pub mod background_threads;
pub mod checked_load;
pub mod client;
pub mod lossy_network;
pub mod machine_stalls;
pub mod mesh;
pub mod namespace;
pub mod syncs;
pub mod values;
pub mod webhook;
