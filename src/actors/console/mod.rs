//! The HTTP console: health checks and Prometheus metrics.

mod metrics;
pub mod server;
