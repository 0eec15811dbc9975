//! Client connections: accepts them, parses commands and routes them.

pub mod admin;
pub mod gateway;
pub mod router;
pub mod session;
pub mod slot_map_delay;
