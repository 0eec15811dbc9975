//! Commands on real nodes, on every route that they can take.

pub mod admin;
pub mod blocking;
pub mod client_control;
pub mod collection_routes;
pub mod collections;
pub mod cross_range;
pub mod field_expiry;
pub mod large_values;
pub mod pubsub;
pub mod script_errors;
pub mod scripts;
pub mod search;
pub mod transactions;
pub mod whole_mesh;
