//! The phases of a query, from the workers' statistics to the reply.

mod collector;
mod completion;
mod fusion;
mod inputs;
mod merge;
mod nearest;
mod pruning;
mod rows;
mod snapshot;
mod statistics;
mod visitor;
mod worker;

pub use completion::Completion;
pub use merge::Merge;
pub use rows::Rows;
pub use statistics::StatisticsRun;
pub use worker::{Effort, Loading, Partial, Partials, QueryRun};
