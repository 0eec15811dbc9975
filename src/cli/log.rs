//! A node's log. It goes to standard error, because standard output belongs to whoever started the node.

use std::io::{self, IsTerminal};

use keyval_os::output::complain;
use keyval_settings::{LogFormat, LogSettings};
use tracing::{Dispatch, dispatcher};
use tracing_subscriber::EnvFilter;

pub(super) fn filter(log: &LogSettings) -> Result<EnvFilter, String> {
    let wanted = "expected error, warn, info, debug or trace, or per-module levels as in \"info,keyval_control=debug\"";
    EnvFilter::builder().parse(&log.level).map_err(|error| format!("log.level = {:?}: {error}; {wanted}", log.level))
}

/// Installs the process-wide logger, which also receives panics.
pub(super) fn install(format: LogFormat, filter: EnvFilter) {
    tracing_subscriber::util::SubscriberInitExt::init(subscriber(format, filter));
    std::panic::set_hook(Box::new(|panic| tracing::error!("internal error: {panic}")));
}

fn subscriber(format: LogFormat, filter: EnvFilter) -> Dispatch {
    let colours = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr).with_ansi(colours);
    // Reporting a failed write to the same stream would panic, so a full disk under the log would end the process.
    let lines = lines.log_internal_errors(false);
    match format {
        LogFormat::Text => lines.finish().into(),
        LogFormat::Plain => lines.without_time().with_target(false).finish().into(),
        LogFormat::Json => lines.with_ansi(false).json().flatten_event(true).finish().into(),
    }
}

/// Reports problems with the settings, before the log exists: as JSON if that is the format, and otherwise as any command does.
pub(super) struct StartupLog {
    pub is_json: bool,
}

impl StartupLog {
    pub fn warn(&self, message: &str) {
        if self.is_json {
            in_json(|| tracing::warn!("{message}"))
        } else {
            complain(format_args!("warning: {message}"))
        }
    }

    pub fn error(&self, message: &str) {
        if self.is_json { in_json(|| tracing::error!("cannot start: {message}")) } else { complain(message) }
    }
}

fn in_json(log: impl FnOnce()) {
    dispatcher::with_default(&subscriber(LogFormat::Json, EnvFilter::new("warn")), log);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_level_is_named_in_the_error() {
        let log = LogSettings { level: "info,keyval=loud".into(), format: LogFormat::Text };
        assert!(filter(&log).unwrap_err().starts_with("log.level = \"info,keyval=loud\": "));
        assert!(filter(&LogSettings { level: "info,keyval_control=debug".into(), ..log }).is_ok());
    }
}
