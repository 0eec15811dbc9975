//! Converts the directives for persistence, memory, clients, replication and logging.

use keyval_settings::{MIN_MEMORY, ScriptSettings, show_size};
use keyval_types::Database;
use keyval_types::KeyspaceEvents;

use super::conversion::Conversion;
use super::report::Verdict;
use super::syntax::Directive;

const MIN_CLIENT_LIMIT: usize = 1 << 20;
const MAX_REPLICAS: u32 = 9;

impl Conversion {
    pub(super) fn storage(&mut self) -> Result<(), String> {
        for dir in self.take_all("dir") {
            self.directory.push(dir.text()?);
            self.report.convert(&dir, "node.data_dir", self.directory.join("keyval-data").display())?;
        }
        let has_log = self.take_yes("appendonly")?.is_some();
        let sync = self.take("appendfsync").map(|it| it.choice(&["always", "everysec", "no"])).transpose()?;
        // Save points add up and `save ""` clears them, so the last line decides whether there are any.
        let has_snapshots = self.take("save").map_or(Ok(true), |save| has_save_points(&save))?;
        let mode = match (has_log, sync, has_snapshots) {
            (true, Some("always"), _) => "through",
            (false, _, false) => "off",
            _ => "behind",
        };
        self.report.set("archive.mode", mode, "From appendonly, appendfsync and save, or their defaults in Redis.");
        self.keyspace()
    }

    fn keyspace(&mut self) -> Result<(), String> {
        if let Some(databases) = self.take("databases") {
            let verdict =
                if databases.count()? as usize > Database::COUNT { Verdict::Review } else { Verdict::Unnecessary };
            self.report.note(verdict, &databases, "keyval always has databases 0 to 15.");
        }
        if let Some(events) = self.take_enabled("notify-keyspace-events") {
            let reason = match KeyspaceEvents::parse(events.text()?.as_bytes()) {
                Some(classes) => format!("Run `CONFIG SET notify-keyspace-events {classes}` once. The mesh keeps it."),
                None => "keyval lacks some of these classes. Set the others with CONFIG SET (docs/pubsub.md).".into(),
            };
            self.report.review(&events, reason);
        }
        Ok(())
    }

    pub(super) fn limits(&mut self) -> Result<(), String> {
        let max_memory = self.size_limit("maxmemory", "memory.max", MIN_MEMORY)?;
        self.eviction_policy()?;
        if let Some(clients) = self.take("maxclients") {
            self.report.convert(&clients, "client.max_clients", clients.count()?.max(1))?;
        }
        if let Some(timeout) = self.take("timeout") {
            let limit = Some(timeout.count()?).filter(|seconds| *seconds > 0);
            self.report.convert(
                &timeout,
                "client.idle_timeout",
                limit.map_or("never".into(), |it| format!("{it}s")),
            )?;
        }
        self.size_limit("client-query-buffer-limit", "client.query_limit", MIN_CLIENT_LIMIT)?;
        self.client_memory(max_memory)?;
        self.script_time()?;
        self.take_all("client-output-buffer-limit").iter().try_for_each(|limit| self.output_limit(limit))
    }

    /// Redis lets a script run on beyond its threshold, so a lower one than keyval's default must not become a limit.
    fn script_time(&mut self) -> Result<(), String> {
        let Some(threshold) = self.take("busy-reply-threshold") else { return Ok(()) };
        let default = ScriptSettings::default().time_limit.unwrap_or_default();
        match threshold.integer()? {
            ..=0 => self.report.convert(&threshold, "scripts.time_limit", "0s"),
            ms if ms as u128 > default.as_millis() => {
                self.report.convert(&threshold, "scripts.time_limit", format!("{ms}ms"))
            }
            _ => {
                let reason = format!(
                    "Other clients never get BUSY. A script is rolled back after scripts.time_limit, {default:?} by default."
                );
                self.report.note(Verdict::NoEquivalent, &threshold, reason);
                Ok(())
            }
        }
    }

    /// Converts the size directive `name` to the setting `key`. Returns the directive's value in bytes, or 0 if there is no limit.
    fn size_limit(&mut self, name: &str, key: &'static str, least: usize) -> Result<usize, String> {
        let Some(limit) = self.take(name) else { return Ok(0) };
        let bytes = limit.size()?;
        if bytes > 0 {
            self.set_size(&limit, key, bytes, least)?;
        }
        Ok(bytes)
    }

    fn set_size(&mut self, from: &Directive, key: &'static str, bytes: usize, least: usize) -> Result<(), String> {
        if bytes < least {
            self.report.review(from, format!("Raised to {}, the least that {key} allows.", show_size(least)));
        }
        self.report.convert(from, key, show_size(bytes.max(least)))
    }

    fn eviction_policy(&mut self) -> Result<(), String> {
        let Some(policy) = self.take("maxmemory-policy") else { return Ok(()) };
        let name = policy.text()?.to_lowercase();
        if name.ends_with("-lrm") {
            self.report.review(&policy, "keyval cannot evict by the time of the last write, so it uses LRU.");
        }
        self.report.convert(&policy, "memory.policy", name.replace("-lrm", "-lru"))
    }

    fn client_memory(&mut self, max_memory: usize) -> Result<(), String> {
        let Some(limit) = self.take("maxmemory-clients") else { return Ok(()) };
        let bytes = match limit.text()?.strip_suffix('%').map(str::parse::<u8>) {
            Some(Ok(percent @ 0..=100)) => max_memory / 100 * usize::from(percent),
            Some(_) => return Err(limit.error("expected a percentage from 0% to 100%")),
            None => limit.size()?,
        };
        if bytes > 0 {
            return self.set_size(&limit, "client.memory_limit", bytes, MIN_CLIENT_LIMIT);
        }
        self.report.note(Verdict::NoEquivalent, &limit, "Client buffers always have a limit: client.memory_limit.");
        Ok(())
    }

    fn output_limit(&mut self, limit: &Directive) -> Result<(), String> {
        let arguments = limit.list()?;
        let (classes, []) = arguments.as_chunks::<4>() else {
            return Err(limit.error("expected a class, a hard limit, a soft limit and seconds"));
        };
        for [class, hard, ..] in classes {
            let bytes = limit.size_of(hard)?;
            if class.eq_ignore_ascii_case("normal") && bytes > 0 {
                self.set_size(limit, "client.output_limit", bytes, MIN_CLIENT_LIMIT)?;
            } else {
                let reason = "One limit applies to all clients, subscribers too: client.output_limit.";
                self.report.note(Verdict::NoEquivalent, limit, reason);
            }
        }
        Ok(())
    }

    pub(super) fn replication(&mut self) -> Result<(), String> {
        if let Some(zone) = self.take_enabled("availability-zone") {
            self.report.convert(&zone, "node.zone", zone.text()?)?;
        }
        let Some(replicas) = self.take_enabled("min-replicas-to-write") else { return Ok(()) };
        let copies = replicas.count()?.saturating_add(1).min(MAX_REPLICAS);
        self.report.review(&replicas, format!("Writes wait until the mesh has {copies} drones."));
        self.report.convert(&replicas, "replication.factor", copies)?;
        self.report.convert(&replicas, "replication.min_copies", copies)
    }

    pub(super) fn logging(&mut self) -> Result<(), String> {
        if let Some(level) = self.take("loglevel") {
            let name = match level.choice(&["debug", "verbose", "notice", "warning", "nothing"])? {
                "notice" => "info",
                "warning" => "warn",
                "nothing" => "off",
                _ => "debug",
            };
            self.report.convert(&level, "log.level", name)?;
        }
        match self.take("log-format") {
            Some(format) if format.text()?.eq_ignore_ascii_case("json") => {
                self.report.convert(&format, "log.format", "json")?
            }
            other => self.remaining.extend(other),
        }
        Ok(())
    }
}

fn has_save_points(save: &Directive) -> Result<bool, String> {
    let numbers = save.list()?;
    match numbers.len().is_multiple_of(2) && numbers.iter().all(|number| number.parse::<u64>().is_ok()) {
        true => Ok(!numbers.is_empty()),
        false => Err(save.error("expected pairs of seconds and changes, or \"\"")),
    }
}
