//! Reads the settings file.
//!
//! Values keep the text that the user wrote. TOML's own conversions would turn the zone `1.10` into `1.1`.

use std::fs::File;
use std::io;
use std::path::Path;

use config::{Map, Value, ValueKind};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::text::expand_home;
use super::{SettingsError, keys, redis_conf};

const MAX_FILE_BYTES: u64 = 1 << 20;

/// The values of a TOML file, by their dotted names.
pub(super) fn read(path: &Path) -> Result<Map<String, Value>, SettingsError> {
    let origin = path.display().to_string();
    let failed = |why| SettingsError::File { path: origin.clone(), why };
    let path = path.to_str().and_then(|text| expand_home(text).ok()).unwrap_or_else(|| path.to_owned());
    let bytes = read_bytes(&path).map_err(|error| failed(error.to_string()))?;
    // Text in a legacy encoding is harmless in comments. In values it is refused.
    let mut text = String::from_utf8_lossy(&bytes).into_owned();
    if !text.contains('\n') {
        text = text.replace('\r', "\n");
    }
    let table = DeTable::parse(&text).map_err(|error| failed(syntax_error(&text, &error)))?;
    let path = std::path::absolute(&path).map_err(|error| failed(error.to_string()))?;
    let directory = path.parent().unwrap_or(&path);
    let document = Document { text: &text, origin: &origin, directory, is_utf8: str::from_utf8(&bytes).is_ok() };
    let mut values = Map::new();
    document.add_table("", table.get_ref(), &mut values)?;
    Ok(values)
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let with_extension = path.with_added_extension("toml");
    let file = File::open(if !path.is_file() && with_extension.is_file() { &with_extension } else { path })?;
    let bytes = keyval_os::text::read(file, MAX_FILE_BYTES + 1)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other("a settings file must be at most 1MiB"));
    }
    Ok(bytes)
}

/// Does not quote the line, which may hold a password.
fn syntax_error(text: &str, error: &toml::de::Error) -> String {
    if let Some(explanation) = redis_conf::explain(text) {
        return explanation;
    }
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or(text);
    let (line, column) = (before.split('\n').count(), before.chars().rev().take_while(|c| *c != '\n').count() + 1);
    let culprit = text.split('\n').nth(line - 1).unwrap_or_default();
    let hint = if culprit.contains(['“', '”', '„', '‘', '’']) { " (use straight quotes)" } else { "" };
    format!("TOML parse error at line {line}, column {column}: {}{hint}", error.message())
}

struct Document<'a> {
    text: &'a str,
    origin: &'a String,
    /// The directory that holds the file.
    directory: &'a Path,
    is_utf8: bool,
}

impl Document<'_> {
    fn add_table(&self, prefix: &str, table: &DeTable<'_>, into: &mut Map<String, Value>) -> Result<(), SettingsError> {
        for (key, value) in table {
            let name = format!("{prefix}{}", key.get_ref());
            let kind = match value.get_ref() {
                DeValue::Table(table) => {
                    self.add_table(&format!("{name}."), table, into)?;
                    continue;
                }
                DeValue::Array(items) => {
                    items.iter().map(|item| self.scalar(&name, item)).collect::<Result<Vec<_>, _>>()?.into()
                }
                _ => ValueKind::String(self.scalar(&name, value)?),
            };
            into.insert(name, Value::new(Some(self.origin), kind));
        }
        Ok(())
    }

    fn scalar(&self, name: &str, value: &Spanned<DeValue<'_>>) -> Result<String, SettingsError> {
        let written = &self.text[value.span()];
        let is_secret = keys().iter().any(|key| key.name == name && key.secret);
        let is_label = matches!(name, "node.name" | "node.zone" | "node.host");
        let refuse = |why: &str| {
            let value = if is_secret { "(hidden)" } else { written }.to_owned();
            Err(SettingsError::BadValue { key: name.into(), value, origin: self.origin.clone(), why: why.into() })
        };
        match value.get_ref() {
            DeValue::String(text) if !self.is_utf8 && text.contains(char::REPLACEMENT_CHARACTER) => {
                refuse("not valid UTF-8; save the file as UTF-8")
            }
            DeValue::String(text) => match text.split_once('/') {
                Some(("$CONFIG_DIR" | "${CONFIG_DIR}", rest)) if !is_secret => {
                    Ok(self.directory.join(rest.trim_start_matches('/')).display().to_string())
                }
                _ => Ok(text.to_string()),
            },
            _ if is_secret && !is_plain_integer(written) => {
                refuse("a password or secret must be quoted unless it is a plain integer")
            }
            _ if is_secret || is_label => Ok(written.to_owned()),
            DeValue::Integer(number) => {
                let parsed = i128::from_str_radix(number.as_str(), number.radix());
                Ok(parsed.map_or_else(|_| written.to_owned(), |number| number.to_string()))
            }
            DeValue::Float(number) => {
                Ok(number.as_str().parse::<f64>().map_or_else(|_| written.to_owned(), |number| number.to_string()))
            }
            DeValue::Array(_) | DeValue::Table(_) => refuse("expected a list of plain values"),
            DeValue::Boolean(_) | DeValue::Datetime(_) => Ok(written.to_owned()),
        }
    }
}

fn is_plain_integer(text: &str) -> bool {
    text.strip_prefix('-').unwrap_or(text).bytes().all(|byte| byte.is_ascii_digit())
}
