//! The HTTP console: health checks and Prometheus metrics.

mod login;
mod metrics;
pub mod server;
