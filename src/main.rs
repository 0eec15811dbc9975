//! The `keyval` binary. The command line is implemented in `keyval::cli`.

/// See docs/internals/decisions/0002-dependencies.md.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    keyval::cli::run()
}
