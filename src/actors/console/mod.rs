//! The HTTP console: health checks, Prometheus metrics, the web console and its JSON API. docs/console.md is its manual.
//!
//! `server` accepts connections and bounds them, `routes` maps paths to handlers, and `login` guards every path. The API adds the client
//! port's rules (`api::caller`), and refuses requests from other sites (`site`). The folder `ui` holds the files that `assets` embeds.

mod api;
mod assets;
mod data_types;
mod health;
mod login;
mod metrics;
mod request_head;
mod routes;
pub mod server;
mod site;
