//! Evicts stored scripts by their last use, so that a program which generates scripts does not make those of others fail. Needs feature
//! level 9.
//!
//! Each script has a class and a stamp, both kept in `Script::cached_at`. A script that enters a class is stamped with the new revision.
//! A node that runs a script which is [at risk](EvictionRisk) names it in a `ScriptChange::Cache`, which renews the stamp.
//!
//! - Scripts of `EVAL` never evict those of `SCRIPT LOAD`.
//! - Scripts that have run only once never evict reused ones, as far as these fit into half of the quota.
//! - A renewal takes the newest stamp of the class and no higher one, so the renewals end when no script is added.

use std::cmp::Reverse;

use bytes::Bytes;
use keyval_messages::scripts::{Script, Scripts};

use super::{CACHED, LOADED, Quota};

/// The bits of `Script::cached_at` that hold the class. The others are the stamp.
const LOADED_BIT: u64 = 1 << 63;
const REUSED_BIT: u64 = 1 << 62;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// Stored by `SCRIPT LOAD`.
    Loaded,
    /// Stored by `EVAL`, and used again since.
    Reused,
    /// Stored by `EVAL`.
    RunOnce,
}

fn class_and_stamp(script: &Script) -> (Class, u64) {
    match script.cached_at {
        None => (Class::Loaded, 0),
        Some(bits) if bits & LOADED_BIT != 0 => (Class::Loaded, bits & !LOADED_BIT),
        Some(bits) if bits & REUSED_BIT != 0 => (Class::Reused, bits & !REUSED_BIT),
        Some(stamp) => (Class::RunOnce, stamp),
    }
}

/// Whether `SCRIPT LOAD` has stored a script.
pub fn is_loaded(script: &Script) -> bool {
    class_and_stamp(script).0 == Class::Loaded
}

struct Entry<'a> {
    stamp: u64,
    sha: &'a str,
    bytes: usize,
}

/// The scripts of a class, newest first.
fn entries(scripts: &Scripts, wanted: Class) -> Vec<Entry<'_>> {
    let members = scripts.scripts.iter().filter_map(|(sha, script)| {
        let (class, stamp) = class_and_stamp(script);
        (class == wanted).then_some(Entry { stamp, sha: sha.as_str(), bytes: script.source.len() })
    });
    let mut members: Vec<Entry<'_>> = members.collect();
    members.sort_by_key(|entry| Reverse(entry.stamp));
    members
}

fn newest_stamp(scripts: &Scripts, wanted: Class) -> u64 {
    let members = scripts.scripts.values().map(class_and_stamp).filter(|(class, _)| *class == wanted);
    members.map(|(_, stamp)| stamp).max().unwrap_or(0)
}

/// How many of the first entries fit into a quota that is divided by `divisor`.
fn fitting(entries: &[Entry<'_>], quota: &Quota, divisor: usize) -> usize {
    let mut bytes = 0;
    let overflow = entries.iter().enumerate().position(|(index, entry)| {
        bytes += entry.bytes;
        !quota.allows((index + 1) * divisor, bytes * divisor)
    });
    overflow.unwrap_or(entries.len())
}

/// Tells which scripts of one revision must be renewed when they are used.
#[derive(Clone, Copy, Debug, Default)]
pub struct EvictionRisk {
    /// The lowest stamps that need no renewal.
    safe_loaded: u64,
    safe_reused: u64,
}

impl EvictionRisk {
    /// A script is at risk once newer ones have taken half of the room of its class. That leaves time to commit the renewal.
    pub fn of(scripts: &Scripts) -> Self {
        let safe_stamp = |class: Class, quota: &Quota, divisor: usize| {
            let members = entries(scripts, class);
            members.get(fitting(&members, quota, divisor)).map_or(0, |entry| (entry.stamp + 1).min(members[0].stamp))
        };
        Self { safe_loaded: safe_stamp(Class::Loaded, &LOADED, 2), safe_reused: safe_stamp(Class::Reused, &CACHED, 4) }
    }

    /// Whether a use of this script must be committed.
    pub fn threatens(self, script: &Script) -> bool {
        match class_and_stamp(script) {
            (Class::Loaded, stamp) => stamp < self.safe_loaded,
            (Class::Reused, stamp) => stamp < self.safe_reused,
            (Class::RunOnce, _) => true,
        }
    }
}

pub(super) fn load(scripts: &mut Scripts, sha: &str, source: &Bytes) {
    let is_known = scripts.scripts.get(sha).is_some_and(is_loaded);
    let stamp = if is_known { newest_stamp(scripts, Class::Loaded) } else { scripts.revision + 1 };
    scripts.scripts.insert(sha.into(), Script { source: source.clone(), cached_at: Some(LOADED_BIT | stamp) });
    evict(scripts);
}

/// Adds the scripts that are new, and records a use of the others.
pub(super) fn cache(scripts: &mut Scripts, used: &[(String, Bytes)]) {
    let (newest_loaded, newest_reused) = (newest_stamp(scripts, Class::Loaded), newest_stamp(scripts, Class::Reused));
    let revision = scripts.revision + 1;
    for (sha, source) in used {
        let bits = match scripts.scripts.get(sha).map(class_and_stamp) {
            None => revision,
            Some((Class::RunOnce, _)) => REUSED_BIT | revision,
            Some((Class::Reused, stamp)) => REUSED_BIT | stamp.max(newest_reused),
            Some((Class::Loaded, _)) => LOADED_BIT | newest_loaded,
        };
        scripts.scripts.insert(sha.clone(), Script { source: source.clone(), cached_at: Some(bits) });
    }
    evict(scripts);
}

fn evict(scripts: &mut Scripts) {
    let (loaded, mut cached) = (entries(scripts, Class::Loaded), entries(scripts, Class::Reused));
    let protected = fitting(&cached, &CACHED, 2);
    cached.extend(entries(scripts, Class::RunOnce));
    cached[protected..].sort_by_key(|entry| Reverse(entry.stamp));
    let excess = loaded[fitting(&loaded, &LOADED, 1)..].iter().chain(&cached[fitting(&cached, &CACHED, 1)..]);
    let evicted: Vec<String> = excess.map(|entry| entry.sha.to_owned()).collect();
    for sha in &evicted {
        scripts.scripts.remove(sha);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit_uses(scripts: &mut Scripts, names: impl IntoIterator<Item = String>) {
        cache(scripts, &names.into_iter().map(|name| (name, Bytes::new())).collect::<Vec<_>>());
        scripts.revision += 1;
    }

    /// Runs a script as a node does. Returns whether that needed a commit.
    fn run(scripts: &mut Scripts, name: &str) -> bool {
        let is_at_risk = EvictionRisk::of(scripts).threatens(&scripts.scripts[name]);
        if is_at_risk {
            commit_uses(scripts, [name.to_owned()]);
        }
        is_at_risk
    }

    #[test]
    fn scripts_that_run_once_evict_only_each_other() {
        let mut scripts = Scripts::default();
        load(&mut scripts, "loaded", &Bytes::new());
        commit_uses(&mut scripts, ["once", "reused"].map(String::from));
        assert!(run(&mut scripts, "reused"));
        commit_uses(&mut scripts, (0..2 * CACHED.count).map(|number| number.to_string()));
        assert_eq!(["loaded", "reused", "once"].map(|name| scripts.scripts.contains_key(name)), [true, true, false]);
        assert_eq!(scripts.scripts.len(), CACHED.count + 1);
    }

    #[test]
    fn loading_beyond_the_quota_evicts_idle_scripts_and_keeps_those_in_use() {
        let (mut scripts, large) = (Scripts::default(), Bytes::from(vec![b' '; LOADED.bytes / 8]));
        load(&mut scripts, "idle", &Bytes::from_static(b"1"));
        load(&mut scripts, "busy", &Bytes::from_static(b"2"));
        for number in 0..30 {
            scripts.revision += 1;
            load(&mut scripts, &number.to_string(), &large);
            scripts.revision += 1;
            run(&mut scripts, "busy");
        }
        assert_eq!(
            ["busy", "29", "idle", "0"].map(|name| scripts.scripts.contains_key(name)),
            [true, true, false, false]
        );
    }

    #[test]
    fn renewals_end_when_no_script_is_added() {
        let mut scripts = Scripts::default();
        let names: Vec<String> = (0..CACHED.count / 2).map(|number| number.to_string()).collect();
        commit_uses(&mut scripts, names.clone());
        let commits = [(); 4].map(|()| names.iter().filter(|name| run(&mut scripts, name)).count());
        assert_eq!((commits[0], commits[3]), (names.len(), 0));
    }
}
