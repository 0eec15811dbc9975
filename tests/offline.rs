//! The integration tests that start no mesh. They share one binary, because each binary takes long to link.

mod command_line;
mod commands;
mod formats;
mod regress;
mod repository;
mod scenarios;
mod wide;
