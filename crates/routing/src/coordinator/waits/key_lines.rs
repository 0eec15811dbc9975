//! The table of a coordinator's [`KeyLine`]s, with their timers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyval_types::Instant;

use super::Arrivals;
use super::key_line::{KeyLine, Subject};
use crate::coordinator::links::Links;
use crate::timers::Timers;

/// How long a line outlives its last client, so that a worker which repeats its pop finds the registration in place.
const LINGER: Duration = Duration::from_secs(5);

/// With more lines than this none lingers, so that keys which are used once do not fill the heads.
const MAX_LINGERING: usize = 8192;

#[derive(Debug, Default)]
pub(super) struct KeyLines {
    lines: BTreeMap<u64, KeyLine>,
    ids: BTreeMap<Subject, u64>,
    timers: Timers<u64>,
    /// The lines that must be advanced before the step ends.
    changed: BTreeSet<u64>,
}

impl KeyLines {
    /// The id of the line for a subject, which is created if there is none.
    pub fn open(&mut self, subject: Subject, links: &mut Links) -> u64 {
        *self.ids.entry(subject).or_insert_with_key(|subject| {
            let id = links.next_own_id();
            self.lines.insert(id, KeyLine::new(id, subject.clone()));
            id
        })
    }

    /// A line that has a client, or is being advanced.
    pub fn get(&self, id: u64) -> &KeyLine {
        &self.lines[&id]
    }

    /// Like [`KeyLines::get`], and marks the line as changed.
    pub fn edit(&mut self, id: u64) -> &mut KeyLine {
        self.find(id).expect("a line outlives its clients")
    }

    /// Like [`KeyLines::edit`], for a line that may have been dropped.
    pub fn find(&mut self, id: u64) -> Option<&mut KeyLine> {
        self.lines.get_mut(&id).inspect(|_| _ = self.changed.insert(id))
    }

    pub fn first_changed(&self) -> Option<u64> {
        self.changed.first().copied()
    }

    /// Sends a changed line's requests and sets its timer, or drops the line.
    pub fn advance(&mut self, id: u64, arrivals: Arrivals, links: &mut Links) {
        self.changed.remove(&id);
        let (now, is_crowded) = (links.now.instant, self.lines.len() > MAX_LINGERING);
        let line = self.lines.get_mut(&id).expect("a changed line exists");
        let end = if is_crowded || line.is_outdated() { now } else { line.ends_at.unwrap_or(now + LINGER) };
        line.ends_at = (line.members == 0).then_some(end);
        let is_over = line.ends_at.is_some_and(|at| at <= now) && !line.is_joining();
        match is_over {
            true => line.reset(links),
            false => line.advance(arrivals, links),
        }
        match line.deadline().filter(|_| !is_over) {
            Some(deadline) => self.timers.set(id, deadline),
            None => self.timers.cancel(id),
        }
        if is_over {
            self.ids.remove(&line.subject);
            self.lines.remove(&id);
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.timers.deadline()
    }

    pub fn on_timer(&mut self, now: Instant) {
        while let Some((_, id)) = self.timers.first_due(now) {
            self.timers.cancel(id);
            self.changed.insert(id);
        }
    }

    pub fn reset_all(&mut self, links: &mut Links) {
        self.lines.values_mut().for_each(|line| line.reset(links));
        self.changed.extend(self.lines.keys());
    }
}
