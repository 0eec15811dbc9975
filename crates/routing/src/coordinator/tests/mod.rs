//! An exhaustive search of an abstract model of cross-range transactions (guards T1 to T20 in docs/internals/protocol.md). The simulator
//! tests the code that implements them.

mod exhaustive;
mod groups;
mod model;
mod parallel_commit;
mod search;
mod snapshot;
