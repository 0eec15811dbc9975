//! Reads settings from environment variables.
//!
//! `KEYVAL__SECTION__KEY` must name a setting. A name with single underscores counts if it names one, and is ignored otherwise,
//! because Docker and Kubernetes inject variables like `KEYVAL_PORT` for a service called keyval.

use std::env;

use config::{Map, Value};

use super::{PREFIX, SettingsError, keys};

const ORIGIN: &str = "the environment";

/// The settings among `variables`, or in the process's environment, by their dotted names.
pub(super) fn read(
    variables: Option<&[(String, String)]>,
    warnings: &mut Vec<String>,
) -> Result<Map<String, Value>, SettingsError> {
    let mut variables = variables.map_or_else(of_process, |variables| Ok(variables.to_vec()))?;
    // The first variable for a setting counts, so the documented spelling comes first.
    variables.sort_by_key(|(variable, _)| (std::cmp::Reverse(variable.matches("__").count()), variable.clone()));
    let mut found: Map<String, (&str, &str)> = Map::new();
    for (variable, value) in &variables {
        let Some(name) = setting_name(variable, value, warnings) else { continue };
        let (first, first_value) = *found.entry(name).or_insert((variable, value));
        if first_value != value {
            warnings.push(format!("{variable} is ignored, because {first} is set"));
        }
    }
    Ok(found.into_iter().map(|(name, (_, value))| (name, Value::new(Some(&ORIGIN.into()), value))).collect())
}

fn of_process() -> Result<Vec<(String, String)>, SettingsError> {
    let mut variables = Vec::new();
    for (name, value) in env::vars_os() {
        let Ok(name) = name.into_string() else { continue };
        match value.into_string() {
            Ok(value) => variables.push((name, value)),
            Err(_) if setting_name(&name, "", &mut Vec::new()).is_none() => {}
            Err(_) => {
                return Err(SettingsError::File { path: ORIGIN.into(), why: format!("{name} is not valid UTF-8") });
            }
        }
    }
    Ok(variables)
}

/// The setting that a variable names, which may be an unknown one. `None` if the variable is not meant as a setting.
fn setting_name(variable: &str, value: &str, warnings: &mut Vec<String>) -> Option<String> {
    // The first name in an environment file may carry the file's byte order mark.
    let upper = variable.trim_start_matches('\u{feff}').trim().to_ascii_uppercase();
    let rest = upper.strip_prefix(PREFIX)?.strip_prefix('_')?.to_ascii_lowercase();
    let words = rest.trim_start_matches('_').replace("__", "_");
    let exact = keys().iter().map(|key| key.name).find(|name| name.replace('.', "_") == words);
    if let Some(rest) = rest.strip_prefix('_') {
        return Some(exact.map_or_else(|| rest.replace("__", "."), str::to_owned));
    }
    if is_injected(&words, value) {
        return None;
    }
    if let (None, Some(near)) = (exact, keys::near(&words)) {
        let meant = near.to_ascii_uppercase().replace('.', "__");
        warnings.push(format!("{variable} names no setting and is ignored (did you mean {PREFIX}__{meant}?)"));
    }
    exact.map(str::to_owned)
}

/// Whether a variable describes a Kubernetes service or a linked Docker container.
fn is_injected(words: &str, value: &str) -> bool {
    words.split('_').any(|word| matches!(word, "port" | "service" | "env"))
        || words.ends_with("name") && value.starts_with('/')
}
