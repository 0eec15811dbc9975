//! The phases of a query, from the workers' statistics to the reply.

mod collector;
mod merge;
mod rows;
mod statistics;
mod worker;

pub use merge::Merge;
pub use rows::Rows;
pub use statistics::StatisticsRun;
pub use worker::{Partial, Partials, QueryRun};
