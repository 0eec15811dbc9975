//! The AWS shared configuration: `~/.aws/config` and `~/.aws/credentials`.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use super::Variables;

/// The properties of a section. A nested property is named like `s3.endpoint_url`.
type Section = BTreeMap<String, String>;

/// The selected profile, merged from both files.
pub struct Profile {
    pub name: String,
    /// Whether the environment names this profile, but neither file has it.
    pub is_missing: bool,
    properties: Section,
}

impl Profile {
    /// A file that does not exist or is not accessible counts as empty.
    pub fn load(variables: &Variables) -> Result<Self, String> {
        let named = variables.get("AWS_PROFILE").or(variables.get("AWS_DEFAULT_PROFILE"));
        let name = named.unwrap_or("default").to_owned();
        let mut config = read(variables, "AWS_CONFIG_FILE", "config")?;
        let sections = [
            config.remove("default").filter(|_| name == "default"),
            config.remove(&format!("profile {name}")),
            read(variables, "AWS_SHARED_CREDENTIALS_FILE", "credentials")?.remove(&name),
        ];
        let is_missing = named.is_some() && sections.iter().all(Option::is_none);
        let mut properties: Section = sections.into_iter().flatten().flatten().collect();
        let services = properties.get("services").and_then(|name| config.remove(&format!("services {name}")));
        properties.extend(services.into_iter().flatten());
        Ok(Self { name, is_missing, properties })
    }

    /// A property, unless it is absent or empty.
    pub fn get(&self, property: &str) -> Option<&str> {
        self.properties.get(property).map(String::as_str).filter(|value| !value.is_empty())
    }
}

fn read(variables: &Variables, variable: &str, file: &str) -> Result<BTreeMap<String, Section>, String> {
    let path = variables.get(variable).map_or_else(|| Path::new("~/.aws").join(file), PathBuf::from);
    let path = match (path.strip_prefix("~"), variables.get("HOME")) {
        (Ok(rest), Some(home)) => Path::new(home).join(rest),
        _ => path,
    };
    let Ok(file) = File::open(&path) else { return Ok(BTreeMap::new()) };
    let bytes = keyval_os::text::read(file, u64::MAX).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(parse(&String::from_utf8_lossy(&bytes)))
}

fn parse(text: &str) -> BTreeMap<String, Section> {
    let mut sections: BTreeMap<String, Section> = BTreeMap::new();
    // A property without a value is the parent of the more deeply indented ones that follow it.
    let (mut section, mut parent) = (String::new(), None::<(String, usize)>);
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        let indent = line.len() - line.trim_start().len();
        if let Some((header, _)) = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            (section, parent) = (header.replace('"', "").split_whitespace().collect::<Vec<_>>().join(" "), None);
            sections.entry(section.clone()).or_default();
        } else if let Some((name, value)) = line.split_once('=') {
            let (mut name, value) = (name.trim().to_ascii_lowercase(), value.trim());
            match &parent {
                Some((parent, parent_indent)) if indent > *parent_indent => name = format!("{parent}.{name}"),
                _ => parent = value.is_empty().then(|| (name.clone(), indent)),
            }
            sections.entry(section.clone()).or_default().insert(name, value.to_owned());
        }
    }
    sections
}
