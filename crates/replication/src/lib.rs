//! Chain replication of one log: how a write travels from the head to the tail, when it may be acknowledged, and how a replica catches up.
//!
//! This crate knows no command. It sees a write as a list of changed records, and reaches the data only through [`Dataset`]. The design
//! follows van Renesse and Schneider (OSDI 2004) and PacificA (Microsoft, 2008). The leases between replicas, the catch-up gate and the
//! comparison of stamps are our own. Comments cite the guards (safety rules) G1 to G38 of docs/internals/protocol.md.
//!
//! # Chains and epochs
//!
//! A *shard* is a set of ranges that share one log. Its replicas form a *chain*, from the *head* to the *tail*. They do not elect each other: the commander decides the chain and
//! commits it to the dictionary, from which alone a replica learns it. Each change of the chain has a higher *epoch*. A chain lists a
//! node with its *incarnation*, so a node that has restarted, and has lost its memory, is no member. Every message carries the sender's
//! epoch, and is dropped unless the receiver is in the same one and the sender is its neighbour (`replication::frames`). A replica that adopts a new
//! epoch keeps its data and its log, and forgets all that it knew of its neighbours (`replication::adopt`).
//!
//! If a shard loses all its replicas, the commander restarts it in a new *generation*, from the newest copy in any archive or empty.
//!
//! # Writes
//!
//! The head applies a write at once, and gives it a *stamp*: the epoch and the next sequence number. The write enters the *backlog* of recent
//! writes, and is forwarded from there. Each replica applies only the write that follows its last stamp, and passes it on. The tail
//! acknowledges, and each replica passes the acknowledgement back. A write that all serving replicas have is *clean* (committed, in Raft's
//! terms). Until then the write and its keys are *dirty*. The last clean write is the *commit point* (`replication::write`).
//!
//! Each entry of the log changes one range. A write to several ranges is consecutive entries, which are sent, applied and archived
//! together. `replication::regroup` splits and merges logs.
//!
//! A new head commits nothing by becoming the head. It has every write that was ever acknowledged, and perhaps some more, which become
//! clean like any other once the rest of the chain has them.
//!
//! # Leases
//!
//! A head that was cut off does not know that it was replaced, so it must stop replying by itself. It replies only while it holds a *lease*
//! from every other member, and from the commander if no other replica serves. Any successor is one of those grantors, and waits until the
//! lease that it gave has expired (`authority::lease`). A head that hands its shard over on purpose says when it has stopped, so that the next need
//! not wait (`authority::handover`). Other replicas may serve reads of clean keys, under the same leases (`authority::replica_reads`).
//!
//! # Catching up
//!
//! After a new epoch or a broken link, two neighbours compare their last stamps. The predecessor resends what the successor has missed, from
//! its backlog (`downstream::successor`). If the backlog does not reach back that far, it streams a full copy while writes go on (`downstream::transfer`).
//! The receiver keeps its old copy meanwhile (`copy::old`). A receiver that only has a few writes too many is rewound instead.
//!
//! A new replica, the *joiner*, stands at the end of the chain, and at first no write waits for it. Once it is nearly caught up, its predecessor,
//! the *source*, closes the *catch-up gate*: it acknowledges only what the joiner has. Only then does it tell the commander, which lets the
//! joiner serve in the next epoch.
//!
//! # What travels with the log
//!
//! Every change also goes to the node's archive (`archive`), and survives a crash before it is acknowledged (`archive::ring`). The reply to a
//! numbered write travels with that write, so that any later head can answer a resend without running it again (`replies`). Backups and
//! mirrors read the backlog (`followers`). A marker that follows the writes down the chain compares the replicas (`replication::verify`).
//!
//! # Parts
//!
//! [`Replication`] is the protocol: the steps that involve several parts. Each part is a module with
//! private state, which opens with its invariants. Any part may read the first two.
//!
//! | Part | Owns |
//! |---|---|
//! | `membership` | The shard, its chain, and this replica's role |
//! | `log` | The last write, the commit point, and the backlog |
//! | `authority` | Leases and handovers |
//! | `copy` | Whether the data is complete, and the old copy |
//! | `downstream` | The successor, and the catch-up gate |
//! | `upstream` | The predecessor |
//! | `replies`, `followers`, `archive`, `durability` | What travels with the log |
//!
//! The store is a [`Context`]. A log reads its [`Environment`], and shares its [`Resources`] with the store's other logs.
//!
//! # Invariants
//!
//! - At any instant, at most one replica may reply as the head.
//! - A stamp identifies one write, and all writes before it.
//! - A serving replica has a complete copy and every clean write. It never discards a write.
//! - A serving replica has no write that its predecessor lacks.
//! - The commit point is never ahead of the last write, and the backlog ends with the last write.
//!
//! # Interface
//!
//! A command meets replication in three places. Besides these, execution reads the role and the chain, and serves followers from the log.
//!
//! | | methods |
//! |---|---|
//! | Admit: may this replica reply or write now? | [`Replication::may_reply`], [`Replication::accepts_writes`], [`Replication::verdict`] |
//! | Commit: this is the next write. | [`Replication::record_reply`] and [`Replication::append`] at the head, [`StateMachine::apply`] at the other replicas |
//! | What is clean? | [`Replication::clean`], [`Log::is_dirty`] |

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod archive;
mod authority;
mod context;
mod copy;
mod dataset;
mod deadline;
mod downstream;
pub mod exactly_once;
mod followers;
mod limits;
mod log;
mod membership;
mod mesh;
mod range_map;
mod replication;
mod replies;
mod upstream;

pub use archive::{ArchiveQueue, ArchivedUpTo, Archiving, Replay};
pub use authority::{Authority, HeldLeases, ReplicaReads};
pub use context::{Context, Effect, Environment, Peer, Resources, TransferCounters};
pub use copy::CopyState;
pub use dataset::{Dataset, StateMachine};
pub use deadline::earliest;
pub use downstream::{Budget, Downstream, Window};
pub use followers::Followers;
pub use limits::Limits;
pub use log::{Log, command_bytes};
pub use membership::{Membership, Tenure, is_listed_in, position_in};
pub use mesh::MeshView;
pub use range_map::RangeMap;
pub use replication::{MAX_UNSYNCED_AGE, Progress, ReplicaSnapshot, Replication};
pub use replies::{MAX_REPLY_LOG_BYTES, SharedReplies, Verdict, rejections};
