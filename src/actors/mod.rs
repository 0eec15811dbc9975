//! The actors of a node. They own its sockets, files, threads and timers, and leave every protocol decision to the
//! state machines in `keyval_control`, `keyval_routing` and `keyval_store`.
//!
//! ```text
//! Supervisor                     main thread      supervisor/
//! ├── Console                    main thread      console/
//! ├── worker balancer            main thread      client/
//! ├── backup scheduler           main thread      supervisor/ a backup runs on a thread of its own
//! ├── Joining                    control thread   control/   until the node belongs to a mesh
//! ├── Election                   control thread   control/   from then on
//! │   └── JournalWriter          disk thread      control/
//! ├── Heartbeat                  control thread   control/
//! ├── Ownership                  control thread   control/
//! ├── PeerListener               control thread   peer/      one task per inbound connection
//! ├── LinkManager                control thread   peer/
//! │   └── Link                   per peer, lane   peer/      the data and bulk lanes run on a worker
//! ├── Store                      every worker     store/
//! ├── Router                     every worker     client/
//! ├── Gateway                    every worker     client/
//! │   ├── SessionLoop            every worker     client/    a task that writes most replies
//! │   └── SessionActor           per client       client/
//! └── archive Writer             archive thread   archive/
//! ```
//!
//! The control thread never handles client data, so load does not delay heartbeats or votes. Actors are not
//! restarted: a state machine that has lost its state cannot safely continue, and the mesh already handles a node that
//! restarts. If an actor that the node depends on stops, the process exits.
//!
//! A client command goes from `Session` to `Router` to `Store`, unless the session can run it directly. A peer
//! message goes from `Connection` through `Dispatcher` to its actor. An outgoing one is encoded into the `Outbox` that
//! the `ConnectionTable` selects.
//!
//! Each module imports only those before it in this list, which `tests/repository/actor_layers.rs` checks: `runtime`, `state`,
//! `archive`, `store`, `peer`, `control`, `client`, `console`, `supervisor`, `process`. To reach an actor later in the
//! list, use its address in `state::addresses`.

pub(crate) mod archive;
mod client;
mod console;
pub(crate) mod control;
mod drained;
mod host_limit;
mod memory_guard;
mod peer;
mod plain_size;
mod preflight;
mod process;
mod rejoin;
pub(crate) mod runtime;
mod shared_data_dir;
pub(crate) mod state;
mod store;
pub(crate) mod supervisor;

pub(crate) use preflight::check;
pub(crate) use process::run;
