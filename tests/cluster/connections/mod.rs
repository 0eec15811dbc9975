//! The ports of a node, pipelines, discovery, and clients that misbehave.

pub mod bad_input;
pub mod forwarding;
pub mod ipv6;
pub mod misbehaving_clients;
pub mod ordering;
pub mod pipelines;
pub mod ports;
pub mod resource_limits;
pub mod sentinel;
pub mod topology;
