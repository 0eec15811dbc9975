//! Tests of the search library through its public interface.

mod aggregations;
mod definitions;
mod equivalence;
mod hostile;
mod json;
mod like_redis;
mod mesh;
mod queries;
mod vectors;
