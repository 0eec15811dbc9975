//! State that the actors of a node share across threads.
//!
//! Everything imports this module, so it imports none of its users: actors are reached through the type-erased
//! addresses in `addresses`, with the plain messages in `messages`.

pub mod active_workers;
pub mod activity;
pub mod addresses;
pub mod archive;
pub mod backups;
pub mod client_ids;
pub mod client_memory;
pub mod client_meter;
pub mod client_pause;
pub mod client_requests;
pub mod client_signals;
pub mod client_waits;
pub mod clients;
pub mod cluster_changes;
pub mod connections;
pub mod cursors;
pub mod data_flow;
pub mod data_size;
pub mod flush_news;
pub mod flushes;
pub mod groups;
pub mod health;
pub mod inbox;
pub mod info;
pub mod key_scans;
pub mod large_transfers;
pub mod long_steps;
pub mod lost_peers;
pub mod markers;
pub mod mesh_figures;
pub mod messages;
pub mod node;
pub mod other_meshes;
pub mod outbox;
pub mod peer_figures;
pub mod pubsub;
pub mod pushes;
pub mod resident;
pub mod scripts;
pub mod search_cache;
pub mod secrets;
pub mod security;
pub mod sentinel;
pub mod server;
pub mod serving;
pub mod stats;
pub mod timeseries;
pub mod tls;
pub mod users;
pub mod view;
