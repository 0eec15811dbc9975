//! What `keyval migrate` and `keyval mirror` share. Both copy a source that is being written, follow it until a cut-over, and can
//! compare the two sides. Restores and imports use `watch` and `losses` too.

pub mod cut_over;
pub mod indexes;
pub mod libraries;
pub mod login;
pub mod losses;
pub mod progress;
pub mod triggers;
pub mod verify;
pub mod watch;

use std::fmt::{self, Display};
use std::process::ExitCode;

use keyval_engine::values::Kind;
use keyval_os::output::{complain, say};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Target,
}

impl Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Source { "source" } else { "target" })
    }
}

/// The type that `TYPE` reports under this name. Redis and Valkey may each have their own module for it.
pub fn kind_named(name: &str) -> Option<Kind> {
    let has_module = |kind: &Kind| kind.descriptor().rdb_modules.iter().any(|id| id.name() == name);
    Kind::named(name).or_else(|| Kind::LISTED.into_iter().find(has_module))
}

/// Reports the error of a run that failed. A run returns false if a check or verification found a problem.
pub fn exit_code(result: Result<bool, impl Display>, json: bool) -> ExitCode {
    match result.inspect_err(|error| report_failure(error, json)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) | Err(_) => ExitCode::FAILURE,
    }
}

fn report_failure(error: impl Display, json: bool) {
    if json {
        say(serde_json::json!({ "phase": "failed", "error": error.to_string() }));
    }
    complain(error);
}
