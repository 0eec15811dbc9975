//! What `keyval migrate` and `keyval mirror` share. Both copy a source that is being written, follow it until a cut-over, and can
//! compare the two sides.

pub mod cut_over;
mod dump;
pub mod libraries;
pub mod login;
pub mod progress;
mod summary;
pub mod triggers;
pub mod verify;

use std::fmt::Display;
use std::process::ExitCode;

use keyval_os::output::{complain, say};

pub use self::dump::Dump;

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
