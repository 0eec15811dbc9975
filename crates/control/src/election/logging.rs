//! Forwards the `slog` output of raft-rs to `tracing`.
//!
//! raft-rs is verbose, so its warnings and info lines become debug lines. Errors stay errors. A line is formatted only if its level is
//! enabled.

use std::fmt::Write as _;

use slog::{Drain, Level, Logger, Never, OwnedKVList, Record, Serializer};

/// The logger to pass to raft-rs.
pub(super) fn logger() -> Logger {
    Logger::root(Bridge, slog::o!())
}

struct Bridge;

impl Drain for Bridge {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        match record.level() {
            Level::Critical | Level::Error if tracing::enabled!(tracing::Level::ERROR) => {
                tracing::error!("{}", line(record, values));
            }
            Level::Warning | Level::Info if tracing::enabled!(tracing::Level::DEBUG) => {
                tracing::debug!("{}", line(record, values));
            }
            Level::Debug | Level::Trace if tracing::enabled!(tracing::Level::TRACE) => {
                tracing::trace!("{}", line(record, values));
            }
            _ => {}
        }
        Ok(())
    }
}

fn line(record: &Record<'_>, values: &OwnedKVList) -> String {
    let mut line = Line(record.msg().to_string());
    // Writing to a string cannot fail.
    let _ = slog::KV::serialize(&record.kv(), record, &mut line);
    let _ = slog::KV::serialize(values, record, &mut line);
    line.0
}

struct Line(String);

impl Serializer for Line {
    fn emit_arguments(&mut self, key: slog::Key, value: &std::fmt::Arguments<'_>) -> slog::Result {
        let _ = write!(self.0, ", {key}: {value}");
        Ok(())
    }
}
