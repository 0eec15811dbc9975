//! `log.level`: a level, or a comma-separated filter by module.
//!
//! The log filter takes any unknown word for a module name, which turns all other logging off. So words are checked here.

/// The filter in the log library's spelling.
#[derive(Clone)]
pub(super) struct LogLevel(String);

impl super::text::Text for LogLevel {
    fn read(text: &str) -> Result<Self, String> {
        let text = super::text::clean(text);
        // Span filters have commas and equals signs of their own. The log library validates them.
        if text.contains('[') {
            return Ok(Self(text.to_owned()));
        }
        let directives = text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(directive);
        let directives = directives.collect::<Result<Vec<_>, _>>()?;
        Ok(Self(if directives.is_empty() { "info".into() } else { directives.join(",") }))
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}

fn directive(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some((module, name)) => Ok(format!("{}={}", module.trim(), level(name.trim())?)),
        None if text.starts_with("keyval") || text.contains("::") => Ok(text.to_owned()),
        None => level(text).map(str::to_owned),
    }
}

/// Accepts the names of Redis's `loglevel` too.
fn level(name: &str) -> Result<&'static str, String> {
    Ok(match name.to_ascii_lowercase().as_str() {
        "off" | "nothing" | "0" => "off",
        "error" | "1" => "error",
        "warn" | "warning" | "2" => "warn",
        "info" | "notice" | "3" => "info",
        "debug" | "verbose" | "4" => "debug",
        "trace" | "5" | "" => "trace",
        _ => {
            return Err(format!(
                "unknown level {name:?}: expected off, error, warn, info, debug or trace, or levels by module as in \
                 \"info,keyval::actors=debug\""
            ));
        }
    })
}

impl From<String> for LogLevel {
    fn from(filter: String) -> Self {
        Self(filter)
    }
}

impl From<LogLevel> for String {
    fn from(level: LogLevel) -> Self {
        level.0
    }
}
