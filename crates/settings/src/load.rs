//! Merges the sources of settings, and parses and validates their values.

use std::path::PathBuf;

use config::{Config, ConfigError, Map, Source, Value, ValueKind};

use crate::container::DERIVED_KEYS;
use crate::park::PARK;
use crate::{Container, LogFormat, Settings, SettingsError, check, environment, file, keys, secret_files, text};

/// The sources to load settings from.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// A TOML file.
    pub file: Option<PathBuf>,
    /// Environment variables to use. `None`: those of the process.
    pub environment: Option<Vec<(String, String)>>,
    /// Keys and values from `--set`. A later one overrides an earlier one.
    pub flags: Vec<(String, String)>,
}

/// A node sees no client's certificate when it starts, so it warns whenever one could suffice.
const CLIENT_CERTIFICATE_WARNING: &str = "tls.require_client_cert is set without mesh.secret: the peer port also accepts a \
    client's certificate, unless its extendedKeyUsage is only clientAuth, so that client could join the mesh, with \
    client.password if there is one; set mesh.secret (docs/security.md)";

/// Reads all sources and validates the result. Also reports input that is valid but probably not what the user meant.
pub fn load_with_warnings(sources: &Sources, warnings: &mut Vec<String>) -> Result<Settings, SettingsError> {
    from_written(collect(sources, warnings)?, None, warnings)
}

/// Like [`load_with_warnings`], for a node that may run in a container. It also returns the log format if other settings are wrong, so
/// that the error can be logged in it.
pub fn load_with_log_format(
    sources: &Sources,
    container: Option<Container>,
    warnings: &mut Vec<String>,
) -> (Result<Settings, SettingsError>, Option<LogFormat>) {
    let written = collect(sources, warnings);
    let format = match &written {
        Ok(written) => log_format(written),
        Err(_) => {
            let without_file = Sources { file: None, ..sources.clone() };
            collect(&without_file, &mut Vec::new()).ok().and_then(|written| log_format(&written))
        }
    };
    (written.and_then(|written| from_written(written, container, warnings)), format)
}

fn from_written(
    written: Vec<(String, Written)>,
    container: Option<Container>,
    warnings: &mut Vec<String>,
) -> Result<Settings, SettingsError> {
    let mut settings = Settings::default();
    let mut said = Vec::new();
    for (name, text) in written {
        if name == RETIRED_KEY {
            if !text::clean(&text.written).eq_ignore_ascii_case("atomic") {
                warnings.push(format!("{name} ({}) is ignored: every command on several keys is atomic", text.origin));
            }
            continue;
        }
        let key = keys().iter().find(|key| key.name == name).ok_or_else(|| SettingsError::UnknownKey {
            near: keys::near(&name),
            key: name.clone(),
            origin: text.origin.clone(),
        })?;
        let bad = |why| {
            let value = if key.secret { "(hidden)".to_owned() } else { text.written.clone() };
            SettingsError::BadValue { key: name.clone(), value, origin: text.origin.clone(), why }
        };
        if text.is_list && !key.list {
            return Err(bad("expected one value, not a list".into()));
        }
        let may_be_auto = DERIVED_KEYS.contains(&key.name) || key.name == PARK;
        if may_be_auto && text::clean(&text.written).eq_ignore_ascii_case("auto") {
            settings.given.auto.push(key.name);
            continue;
        }
        // Unlike a password, a URL cannot begin or end with white space.
        let written = if matches!(key.name, "archive.url" | "alerts.webhook") {
            text::clean(&text.written)
        } else {
            &text.written
        };
        if key.secret && written.ends_with(['\r', '\n']) {
            warnings.push(format!("{name} ({}) ends with a line break, which counts as part of it", text.origin));
        }
        (key.read)(&mut settings, written).map_err(bad)?;
        said.push(key.name);
    }
    secret_files::read(&mut settings)?;
    check::check(&settings, &said)?;
    if settings.tls.require_client_cert && !settings.mesh.secret.is_set() {
        warnings.push(CLIENT_CERTIFICATE_WARNING.into());
    }
    if let Some(container) = container {
        container.fit(&mut settings, &said);
    }
    settings.given.values = said;
    Ok(settings)
}

/// The files of earlier releases may have this key.
const RETIRED_KEY: &str = "client.multi_key";

/// A value as the user wrote it, with its source.
struct Written {
    written: String,
    is_list: bool,
    origin: String,
}

/// The values of one source, by their dotted names.
#[derive(Clone, Debug)]
struct Layer(Map<String, Value>);

impl Source for Layer {
    fn clone_into_box(&self) -> Box<dyn Source + Send + Sync> {
        Box::new(self.clone())
    }

    fn collect(&self) -> Result<Map<String, Value>, ConfigError> {
        Ok(self.0.clone())
    }
}

/// The values of all sources, by key. A later source overrides an earlier one.
fn collect(sources: &Sources, warnings: &mut Vec<String>) -> Result<Vec<(String, Written)>, SettingsError> {
    let mut builder = Config::builder();
    if let Some(path) = &sources.file {
        builder = builder.add_source(Layer(file::read(path)?));
    }
    builder = builder.add_source(Layer(environment::read(sources.environment.as_deref(), warnings)?));
    for (key, value) in &sources.flags {
        builder = builder.set_override(key, value.as_str()).map_err(|_| SettingsError::UnknownKey {
            key: key.clone(),
            origin: "flags".into(),
            near: keys::near(key),
        })?;
    }
    let config =
        builder.build().map_err(|error| SettingsError::File { path: "settings".into(), why: error.to_string() })?;
    let mut found = Vec::new();
    flatten(String::new(), config.cache, &mut found);
    found.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(found)
}

fn log_format(written: &[(String, Written)]) -> Option<LogFormat> {
    let key = keys().iter().find(|key| key.name == "log.format")?;
    let (_, text) = written.iter().find(|(name, _)| name == key.name)?;
    let mut settings = Settings::default();
    (key.read)(&mut settings, &text.written).ok().map(|()| settings.log.format)
}

fn flatten(name: String, value: Value, found: &mut Vec<(String, Written)>) {
    let origin = value.origin().unwrap_or("flags").to_owned();
    let (written, is_list) = match value.kind {
        ValueKind::Table(table) => {
            for (key, value) in table {
                let name = if name.is_empty() { key } else { format!("{name}.{key}") };
                flatten(name, value, found);
            }
            return;
        }
        ValueKind::Array(values) => {
            (values.iter().map(|value| value.kind.to_string()).collect::<Vec<_>>().join(","), true)
        }
        kind => (kind.to_string(), false),
    };
    found.push((name, Written { written, is_list, origin }));
}
