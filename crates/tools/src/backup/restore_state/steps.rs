//! The commands that take a mesh's users, settings and key groups to those of a backup.

use bytes::Bytes;

/// One command, and what it restores.
#[derive(Debug)]
pub struct RestoreStep {
    pub what: String,
    pub command: Vec<Bytes>,
}

impl RestoreStep {
    pub fn new(what: String, arguments: &[&str]) -> Self {
        Self { what, command: arguments.iter().map(|argument| Bytes::copy_from_slice(argument.as_bytes())).collect() }
    }
}

/// The steps, in the order in which they run.
#[derive(Debug, Default)]
pub struct Steps {
    /// Whether what only the mesh has is removed.
    pub is_exact: bool,
    pub before_keys: Vec<RestoreStep>,
    /// Those that protect a part of the keys come first.
    pub memory: Vec<RestoreStep>,
    pub after_keys: Vec<RestoreStep>,
    pub own_user: Option<RestoreStep>,
    pub changes_spread: bool,
    /// What only the mesh has, and keeps.
    pub surplus: Vec<String>,
    pub warnings: Vec<String>,
}

impl Steps {
    pub fn all(&self) -> impl Iterator<Item = &RestoreStep> {
        self.before_keys.iter().chain(&self.memory).chain(&self.after_keys).chain(&self.own_user)
    }

    /// Returns a step unless it `removes` something that is to be kept, which is then noted.
    pub fn admit(&mut self, step: RestoreStep, removes: bool) -> Option<RestoreStep> {
        if removes && !self.is_exact {
            self.surplus.push(step.what);
            return None;
        }
        Some(step)
    }
}
