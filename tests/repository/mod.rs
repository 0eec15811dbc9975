//! Checks of the repository itself: its layers, its conventions, its exports and its manual.

mod actor_layers;
mod docs;
mod exports;
mod released_paths;
mod tidy;
