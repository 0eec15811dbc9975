//! Connections between nodes.
//!
//! Two nodes talk over three lanes (control, data and bulk), and each side dials its own connection per lane, and one more for each of several workers.
//! `LinkManager` keeps a `Link` for each outbound one, and `PeerListener` accepts the inbound ones. After the
//! `handshake`, both run a `Connection`, whose messages the `Dispatcher` passes to the actors.

mod connection;
mod dispatcher;
pub mod handshake;
mod link;
pub mod link_manager;
pub mod listener;
