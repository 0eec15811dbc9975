//! Client connections. A `Gateway` accepts them, a `Session` serves each one, and a `Router` sends commands to the node
//! and worker that own their ranges. `balancer` decides which worker serves which connection.

pub mod acl_actions;
pub mod admin;
mod announcer;
mod balancer;
pub mod gateway;
mod group_orders;
mod load_meter;
mod mesh_clients;
mod pin_zero;
mod replica_port;
pub mod router;
pub mod script_orders;
mod search;
mod sentinel;
mod server_actions;
mod session;
mod setting_orders;
mod shard_log;
mod slot_map_delay;
