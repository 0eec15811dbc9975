//! What real clients, libraries and tools expect of a Redis server.

mod client_list;
mod connecting;
mod discovery;
mod keyspace_events;
mod libraries;
mod migration;
mod parameters;
mod scripts;
mod server_files;
mod sizes;
mod tracking;
