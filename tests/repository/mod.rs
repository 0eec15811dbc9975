//! Checks of the repository itself: its layers, its conventions and its manual.

mod actor_layers;
mod allocator_build;
mod docs;
mod harness;
mod tidy;
