//! The data, the nodes and the tools of earlier releases.

mod defaults;
pub mod fixture;
pub mod full_stop;
pub mod releases;
pub mod rolling;
pub mod rolling_transactions;
