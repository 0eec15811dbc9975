//! Tests of the search library through its public interface.

mod aggregations;
mod cells;
mod definitions;
mod equivalence;
mod hostile;
mod hybrid;
mod json;
mod like_redis;
mod loading;
mod mesh;
mod pruning;
mod queries;
mod slices;
mod vectors;
