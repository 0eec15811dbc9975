//! The scripts that have run on this node and that the commander has not committed yet: new ones of `EVAL`, and stored ones whose use
//! must be recorded.

use std::collections::VecDeque;

use bytes::Bytes;
use keyval_dictionary::scripts::CACHED;
use keyval_engine::commands::scripting::Sha;
use keyval_messages::scripts::{ScriptChange, Scripts};

/// A queue of scripts that is bounded like the mesh's own cache. To make room, the oldest that have run only once are dropped first.
#[derive(Debug, Default)]
pub struct EvalCache {
    scripts: VecDeque<Entry>,
    bytes: usize,
    /// [`Scripts::flushes`] when they were added. A later flush removes them.
    flushes: u64,
}

#[derive(Debug)]
struct Entry {
    sha: Sha,
    source: Bytes,
    is_reused: bool,
}

impl EvalCache {
    /// The source of a script, unless `committed` shows a flush since it was added.
    pub fn get(&self, sha: Sha, committed: &Scripts) -> Option<Bytes> {
        let entry = self.scripts.iter().find(|entry| entry.sha == sha)?;
        (self.flushes >= committed.flushes).then(|| entry.source.clone())
    }

    /// Like [`EvalCache::get`], for a script that is about to run again.
    pub fn reuse(&mut self, sha: Sha, committed: &Scripts) -> Option<Bytes> {
        let entry = self.scripts.iter_mut().find(|entry| entry.sha == sha)?;
        entry.is_reused = true;
        (self.flushes >= committed.flushes).then(|| entry.source.clone())
    }

    /// Adds a script.
    pub fn insert(&mut self, sha: Sha, source: Bytes, committed: &Scripts) {
        self.push(Entry { sha, source, is_reused: false }, committed);
    }

    /// Adds one of the `committed` scripts, so that its use is recorded. A script from before a flush must not come back that way.
    pub fn renew(&mut self, sha: Sha, source: &Bytes, committed: &Scripts) {
        if self.flushes <= committed.flushes && self.reuse(sha, committed).is_none() {
            self.push(Entry { sha, source: source.clone(), is_reused: true }, committed);
        }
    }

    fn push(&mut self, entry: Entry, committed: &Scripts) {
        if self.flushes < committed.flushes {
            *self = Self { flushes: committed.flushes, ..Self::default() };
        }
        self.bytes += entry.source.len();
        self.scripts.push_back(entry);
        while !CACHED.allows(self.scripts.len(), self.bytes) {
            let run_once = self.scripts.iter().take(self.scripts.len() - 1).position(|entry| !entry.is_reused);
            self.bytes -= self.scripts.remove(run_once.unwrap_or(0)).map_or(0, |entry| entry.source.len());
        }
    }

    /// The change that commits these scripts, and their size. None if there are none.
    pub fn to_change(&self) -> Option<(ScriptChange, usize)> {
        // A reused script is named twice: the first time adds it if it is missing, and the second records its use.
        let named = self.scripts.iter().chain(self.scripts.iter().filter(|entry| entry.is_reused));
        let scripts: Vec<_> = named.map(|entry| (entry.sha.as_str().to_owned(), entry.source.clone())).collect();
        let bytes: usize = scripts.iter().map(|(_, source)| source.len()).sum();
        (!self.scripts.is_empty()).then_some((ScriptChange::Cache { flushes: self.flushes, scripts }, bytes))
    }

    /// Removes the scripts of a change that was committed.
    pub fn remove(&mut self, change: &ScriptChange) {
        if let ScriptChange::Cache { flushes, scripts } = change
            && *flushes == self.flushes
        {
            // A script that was reused meanwhile stays, so that the next change records that.
            self.scripts.retain(|entry| {
                scripts.iter().filter(|(sha, _)| sha == entry.sha.as_str()).count() <= usize::from(entry.is_reused)
            });
            self.bytes = self.scripts.iter().map(|entry| entry.source.len()).sum();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(cache: &mut EvalCache, number: usize, committed: &Scripts) -> Sha {
        let source = Bytes::from(format!("return {number}"));
        cache.insert(Sha::of(&source), source.clone(), committed);
        Sha::of(&source)
    }

    #[test]
    fn the_oldest_script_makes_room() {
        let (mut cache, committed) = (EvalCache::default(), Scripts::default());
        let all: Vec<Sha> = (0..=CACHED.count).map(|number| add(&mut cache, number, &committed)).collect();
        assert_eq!((cache.get(all[0], &committed), cache.get(all[1], &committed)), (None, Some("return 1".into())));
    }

    #[test]
    fn a_reused_script_outlasts_those_that_ran_once_until_its_use_is_committed() {
        let (mut cache, committed) = (EvalCache::default(), Scripts::default());
        let sha = add(&mut cache, 0, &committed);
        let (first_run, _) = cache.to_change().expect("a script");
        cache.reuse(sha, &committed);
        cache.remove(&first_run);
        for number in 1..=2 * CACHED.count {
            add(&mut cache, number, &committed);
        }
        assert_eq!(cache.get(sha, &committed), Some("return 0".into()));
        let (all, _) = cache.to_change().expect("scripts");
        cache.remove(&all);
        assert_eq!(cache.to_change(), None);
    }

    #[test]
    fn a_script_that_runs_again_after_a_flush_outlives_the_commit_of_its_first_run() {
        let (mut cache, flushed) = (EvalCache::default(), Scripts { flushes: 1, ..Scripts::default() });
        let sha = add(&mut cache, 1, &Scripts::default());
        let (before_flush, _) = cache.to_change().expect("a script");
        assert_eq!(cache.get(sha, &flushed), None);
        add(&mut cache, 1, &flushed);
        cache.remove(&before_flush);
        let (after_flush, _) = cache.to_change().expect("the script is still there");
        cache.remove(&after_flush);
        assert_eq!(cache.to_change(), None);
    }
}
