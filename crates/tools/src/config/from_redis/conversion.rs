//! Converts a Redis configuration. Each step takes the directives that it knows, and those that remain are listed with a reason.

use std::path::PathBuf;

use super::report::Report;
use super::syntax::Directive;
use super::{reader, reasons};

/// Converts the files of one server: its redis.conf, and optionally the sentinel.conf that monitors it.
///
/// # Errors
/// What is wrong, with the file and line.
pub(crate) fn convert(paths: &[PathBuf]) -> Result<Report, String> {
    let (mut conversion, sentinel) = Conversion::of(paths)?;
    conversion.storage()?;
    conversion.listeners()?;
    conversion.access()?;
    conversion.finish(sentinel)
}

#[derive(Default)]
pub(super) struct Conversion {
    /// The directives that no step has taken yet.
    pub remaining: Vec<Directive>,
    /// Redis's `dir`, from which its relative paths start.
    pub directory: PathBuf,
    pub report: Report,
}

impl Conversion {
    /// Reads the files. The directives of a sentinel.conf are returned apart.
    pub fn of(paths: &[PathBuf]) -> Result<(Self, Vec<Directive>), String> {
        let mut conversion = Self::default();
        let mut sentinel = Vec::new();
        for path in paths {
            let directives = reader::read(path)?;
            let is_sentinel = directives.iter().any(|directive| directive.name == "sentinel");
            if is_sentinel { &mut sentinel } else { &mut conversion.remaining }.extend(directives);
        }
        Ok((conversion, sentinel))
    }

    /// Takes the steps that are the same for one node and for a mesh.
    pub fn finish(mut self, sentinel: Vec<Directive>) -> Result<Report, String> {
        self.limits()?;
        self.replication()?;
        self.logging()?;
        self.statistics()?;
        self.server_name()?;
        self.sentinel(sentinel)?;
        let Self { remaining, mut report, .. } = self;
        for directive in remaining {
            let (verdict, reason) = reasons::of(&directive);
            report.note(verdict, &directive, reason);
        }
        report.check()?;
        Ok(report)
    }

    pub fn take_all(&mut self, name: &str) -> Vec<Directive> {
        self.remaining.extract_if(.., |directive| directive.name == name).collect()
    }

    /// Removes all directives of this name from `remaining`, and returns the last, which overrides the others.
    pub fn take(&mut self, name: &str) -> Option<Directive> {
        self.take_all(name).pop()
    }

    /// Like [`Self::take`], but `None` if the value is empty or 0, which turns the directive off.
    pub fn take_enabled(&mut self, name: &str) -> Option<Directive> {
        self.take(name).filter(|directive| !matches!(directive.text(), Ok("" | "0")))
    }

    /// Like [`Self::take`] for a yes/no directive, but `None` if the value is `no`.
    pub fn take_yes(&mut self, name: &str) -> Result<Option<Directive>, String> {
        let Some(directive) = self.take(name) else { return Ok(None) };
        Ok(directive.is_yes()?.then_some(directive))
    }

    /// Programs that come from Redis expect its name, unless a Valkey was told not to give it.
    fn server_name(&mut self) -> Result<(), String> {
        const KEY: &str = "client.extended_redis_compatibility";
        match self.take("extended-redis-compatibility") {
            Some(directive) => self.report.convert(&directive, KEY, directive.is_yes()?)?,
            None => {
                self.report.set(KEY, true, "Client libraries allow client-side caching only on a server named redis.")
            }
        }
        Ok(())
    }

    /// The path that a directive names.
    pub fn path(&self, directive: &Directive) -> Result<String, String> {
        Ok(self.directory.join(directive.text()?).display().to_string())
    }
}
