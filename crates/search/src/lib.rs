//! Search indexes on hashes and JSON: what the `FT.*` commands mean. The crate knows nothing of
//! replication, the keyspace or the network. It reads keys through [`Document`] and [`Source`].
//!
//! # Definitions and indexes
//!
//! [`Command`] tells the commands apart. `FT.CREATE` gives a [`Definition`], which the server
//! stores as its canonical arguments. Each worker has an [`Index`] for each definition, with the
//! documents of all its *partitions*, which are the server's ranges. An index is a function of the
//! keyspace: the server calls [`Index::upsert`] or [`Index::remove`] for each written key that the
//! definition [covers](Definition::covers), and never stores or sends an index.
//!
//! An index turns each document into a *record*, the sorted list of its words, tags and numbers,
//! and lists the document under each of them. Those lists, the *postings*, give the candidates of
//! a query, and a bound of each one's score. A candidate that could enter the page is checked
//! against its record, and so is any of which the postings cannot tell whether it matches. A
//! document without an index is turned into the same record and checked by the same code, so a
//! *scan* gives the same result. Tests compare the two.
//!
//! # Queries
//!
//! The client's node and each worker parse the same arguments into a [`Query`]. The server assigns
//! every partition to one worker, and then:
//!
//! 1. If the query [needs statistics](Query::needs_statistics), each worker does a
//!    [`StatisticsRun`], and the client's node adds up their [`TermStatistics`]. So a score does
//!    not depend on which worker has the document.
//! 2. Each worker does a [`QueryRun`] with that sum, which *steps* through the index. Its result is a
//!    few [`Partial`]s: the count and the first rows, or the groups of the first `GROUPBY`.
//! 3. The client's node puts all partials into a [`Merge`], which runs the rest of an aggregation.
//!    The resulting [`Rows`] become a [`Reply`], or the pages of a cursor.
//! 4. With [`Loading::Late`], most rows have only their keys and what they are sorted by. For those
//!    of a reply, the workers run the query again with [`Loading::Keys`], and a [`Completion`] puts
//!    the results in.
//!
//! A [`HybridQuery`] is two such queries, whose rows are fused before the last stages.
//!
//! All of this proceeds in slices, each of which does the work that a [`Budget`] allows. Between
//! two slices the worker serves other clients, and the index may change. Before each slice, the
//! server brings the index up to date with the keys, including those that
//! [`Index::next_outdated`] names. A run cannot take a partition back, so the server discards the
//! run if it has lost one of them.
//!
//! # Invariants
//!
//! - A row has the values of one version of its document, and that version matched.
//! - A run sees no key twice. It sees every key that exists and matches from its first step to its
//!   last, and none that is removed or expired when the run reaches it.
//! - On keys that do not change, the reply does not depend on how they are divided among partitions
//!   and workers, on the order of the writes, on the budgets, or on whether they are indexed. Ties
//!   go to the lesser key, and sums are exact until their last rounding.
//! - The exception to the last two is `KNN` on an `HNSW` or `SVS-VAMANA` field, which may return a farther
//!   document in place of a nearer one. It returns no fewer than a scan would.
//! - No document, definition or query causes a panic. What exceeds the [`limits`] is an [`Error`],
//!   or for a document a failure that `FT.INFO` counts.
//! - A slice exceeds its budget by at most one pass over one document, row, block or cell, whatever
//!   the query.
//! - Nothing reads a clock. Times are numbers on any one clock of the caller's.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod arguments;
mod budget;
mod command;
mod definition;
mod document;
mod error;
pub mod fuzz;
mod geo;
mod index;
pub mod limits;
mod offsets;
mod pipeline;
mod query;
mod record;
mod reply;
mod run;
mod scanner;
mod settings;
mod text;
mod value;
mod vector;

pub use budget::Budget;
pub use command::{COMMANDS, Command, UNSUPPORTED_COMMANDS};
pub use definition::{Definition, IndexStatistics, KeyType, PathCheck};
pub use document::{Document, FieldValue, PlainHash, Source};
pub use error::Error;
pub use index::{Index, Partitions};
pub use query::{CursorOptions, HybridQuery, Query, QueryKind, TermStatistics};
pub use reply::{Protocol, Reply};
pub use run::{Completion, Effort, Loading, Merge, Partial, Partials, QueryRun, Rows, StatisticsRun};
pub use settings::describe_settings;
pub use vector::CellSizes;
