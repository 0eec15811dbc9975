//! The scripts that `EVAL` has run on this node and that the commander has not committed yet.

use std::collections::VecDeque;

use bytes::Bytes;
use keyval_engine::commands::scripting::Sha;
use keyval_machines::dictionary::scripts::CACHED;
use keyval_messages::scripts::{ScriptChange, Scripts};

/// A queue of scripts that is bounded like the mesh's own cache. The oldest are dropped to make room.
#[derive(Debug, Default)]
pub struct EvalCache {
    scripts: VecDeque<(Sha, Bytes)>,
    bytes: usize,
    /// [`Scripts::flushes`] when they were added. A later flush removes them.
    flushes: u64,
}

impl EvalCache {
    /// The source of a script, unless `committed` shows a flush since it was added.
    pub fn get(&self, sha: Sha, committed: &Scripts) -> Option<Bytes> {
        let (_, source) = self.scripts.iter().find(|(own, _)| *own == sha)?;
        (self.flushes >= committed.flushes).then(|| source.clone())
    }

    /// Adds a script.
    pub fn insert(&mut self, sha: Sha, source: Bytes, committed: &Scripts) {
        if self.flushes < committed.flushes {
            *self = Self { flushes: committed.flushes, ..Self::default() };
        }
        self.bytes += source.len();
        self.scripts.push_back((sha, source));
        while !CACHED.allows(self.scripts.len(), self.bytes)
            && let Some((_, oldest)) = self.scripts.pop_front()
        {
            self.bytes -= oldest.len();
        }
    }

    /// The change that commits these scripts, and their size. None if there are none.
    pub fn to_change(&self) -> Option<(ScriptChange, usize)> {
        let scripts = self.scripts.iter().map(|(sha, source)| (sha.as_str().to_owned(), source.clone())).collect();
        (!self.scripts.is_empty()).then_some((ScriptChange::Cache { flushes: self.flushes, scripts }, self.bytes))
    }

    /// Removes the scripts of a change that was committed.
    pub fn remove(&mut self, change: &ScriptChange) {
        if let ScriptChange::Cache { flushes, scripts } = change
            && *flushes == self.flushes
        {
            self.scripts.retain(|(sha, _)| scripts.iter().all(|(committed, _)| committed != sha.as_str()));
            self.bytes = self.scripts.iter().map(|(_, source)| source.len()).sum();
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
