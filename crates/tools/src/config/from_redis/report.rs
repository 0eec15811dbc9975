//! The result of a conversion, and its form as a TOML file with comments.

use std::collections::BTreeMap;
use std::fmt;

use keyval_os::output::escape_field;
use keyval_settings::{Settings, Sources, check_value, keys};
use toml_writer::{ToTomlValue, TomlStringBuilder};

use super::syntax::Directive;

const COMMENT_WIDTH: usize = 110;

/// The prefix of the comment lines that make up the ACL file.
pub(super) const ACL_PREFIX: &str = "#acl ";

/// Why the report lists a directive in a note. The report's sections appear in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    /// The user must review the directive, because access, durability or an application may be affected.
    Review,
    NoEquivalent,
    Unnecessary,
}

impl Verdict {
    fn heading(self) -> &'static str {
        match self {
            Self::Review => "Review before you start the node",
            Self::NoEquivalent => "No equivalent",
            Self::Unnecessary => "Unnecessary",
        }
    }
}

#[derive(Debug)]
struct Setting {
    value: String,
    comment: String,
}

/// The settings that match a Redis configuration, and notes on the rest of it.
#[derive(Debug, Default)]
pub(crate) struct Report {
    settings: BTreeMap<&'static str, Setting>,
    /// The directives that each verdict and reason apply to.
    notes: BTreeMap<(Verdict, String), Vec<String>>,
    pub(super) acl_lines: Vec<String>,
}

impl Report {
    /// Sets a key to the value that follows from a directive.
    pub(super) fn convert(&mut self, from: &Directive, key: &'static str, value: impl ToString) -> Result<(), String> {
        let value = value.to_string();
        check_value(key, &value).map_err(|why| from.error(why))?;
        self.set(key, value, format!("From {}.", mention(from)));
        Ok(())
    }

    /// An empty comment is left out.
    pub(crate) fn set(&mut self, key: &'static str, value: impl ToString, comment: impl Into<String>) {
        self.settings.insert(key, Setting { value: value.to_string(), comment: comment.into() });
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<String> {
        self.settings.remove(key).map(|setting| setting.value)
    }

    /// Removes the users, and returns them as the text of an ACL file.
    pub(crate) fn take_acl_file(&mut self) -> Option<String> {
        let lines = std::mem::take(&mut self.acl_lines);
        (!lines.is_empty()).then(|| lines.join("\n") + "\n")
    }

    /// The file without its first line.
    pub(crate) fn body(&self) -> impl fmt::Display {
        fmt::from_fn(|f| {
            self.write_settings(f)?;
            if !self.acl_lines.is_empty() {
                writeln!(f, "\n# --- The contents of acl.file ---")?;
                self.acl_lines.iter().try_for_each(|line| writeln!(f, "{ACL_PREFIX}{line}"))?;
            }
            self.write_notes(f)
        })
    }

    pub(crate) fn value(&self, key: &str) -> Option<&str> {
        self.settings.get(key).map(|setting| setting.value.as_str())
    }

    pub(super) fn note(&mut self, verdict: Verdict, directive: &Directive, reason: impl Into<String>) {
        self.notes.entry((verdict, reason.into())).or_default().push(mention(directive));
    }

    pub(super) fn review(&mut self, directive: &Directive, reason: impl Into<String>) {
        self.note(Verdict::Review, directive, reason);
    }

    /// Like [`Self::review`], for something other than a directive.
    pub(super) fn review_of(&mut self, subject: String, reason: &str) {
        self.notes.entry((Verdict::Review, reason.into())).or_default().push(subject);
    }

    /// What the user must review, one line each.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let notes = self.notes.iter().filter(|((verdict, _), _)| *verdict == Verdict::Review);
        notes.map(|((_, reason), directives)| format!("{}: {reason}", directives.join(", ")))
    }

    /// Checks that a node accepts the settings together.
    pub(super) fn check(&self) -> Result<(), String> {
        let flags = self.settings.iter().map(|(key, setting)| ((*key).to_owned(), setting.value.clone())).collect();
        let settings = Settings::load(&Sources { file: None, environment: Some(Vec::new()), flags });
        settings.map(drop).map_err(|error| format!("the converted settings are not valid: {error}"))
    }

    fn write_settings(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut current = "";
        for (key, setting) in keys().iter().filter_map(|key| Some((key, self.settings.get(key.name)?))) {
            let (section, name) = key.name.split_once('.').unwrap_or(("", key.name));
            if std::mem::replace(&mut current, section) != section {
                writeln!(f, "\n[{section}]")?;
            }
            if !setting.comment.is_empty() {
                write_comment(f, "# ", &setting.comment)?;
            }
            let is_bare = matches!(setting.value.as_str(), "true" | "false")
                || setting.value.parse::<u32>().is_ok_and(|number| number.to_string() == setting.value);
            match setting.value.as_str() {
                list if key.list => {
                    writeln!(f, "{name} = [{}]", list.split(',').map(quote).collect::<Vec<_>>().join(", "))?
                }
                value if is_bare && !key.secret => writeln!(f, "{name} = {value}")?,
                value => writeln!(f, "{name} = {}", quote(value))?,
            }
        }
        Ok(())
    }

    fn write_notes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut current = None;
        for ((verdict, reason), directives) in &self.notes {
            if current.replace(verdict) != Some(verdict) {
                writeln!(f, "\n# --- {} ---", verdict.heading())?;
            }
            writeln!(f, "#")?;
            write_comment(f, "# ", &directives.join(", "))?;
            write_comment(f, "#     ", reason)?;
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "# Settings for one keyval node, converted from a Redis configuration. Read the notes at the end."
        )?;
        self.body().fmt(f)
    }
}

/// Cites a directive as `name (file:line)`. The file's directory is left out, to keep the lists short.
fn mention(Directive { written_name, place, .. }: &Directive) -> String {
    format!("{written_name} ({}:{})", place.file.rsplit('/').next().unwrap_or_default(), place.line)
}

/// Quotes and escapes text as a TOML string.
pub(crate) fn quote(text: &str) -> String {
    escape_field(&TomlStringBuilder::new(text).as_basic().to_toml_value()).into()
}

/// Writes `text` as wrapped TOML comment lines. It is escaped, so that a line break in a file name cannot end the comment.
fn write_comment(f: &mut fmt::Formatter<'_>, prefix: &str, text: &str) -> fmt::Result {
    let mut line = String::new();
    for word in escape_field(text).split(' ') {
        // A command in backquotes stays on one line, so that it can be copied.
        if line.len() + word.len() > COMMENT_WIDTH && !line.is_empty() && line.matches('`').count().is_multiple_of(2) {
            writeln!(f, "{prefix}{}", std::mem::take(&mut line).trim_end())?;
        }
        line.extend([word, " "]);
    }
    writeln!(f, "{prefix}{}", line.trim_end())
}
