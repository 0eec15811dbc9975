//! Checks of the repository itself: its layers, its conventions, its exports and its manual.

mod actor_layers;
mod allocator_build;
mod docs;
mod exports;
mod harness;
mod mutable_state;
mod released_paths;
mod tidy;
