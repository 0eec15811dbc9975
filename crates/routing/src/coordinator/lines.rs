//! Queues the transactions of one coordinator that name the same keys, so that they commit in groups instead of competing for locks.
//!
//! A *line* has one running group. A transaction that shares a key with the line waits in it, and all that have gathered when the
//! running group ends form the next one. So a head sees at most one attempt of each coordinator for a hot key, and more clients make
//! each transaction cheaper. Lines only save work: the locks at the heads keep transactions apart.

use std::collections::{BTreeMap, VecDeque};

use keyval_engine::commands::cross_range::Footprint;
use rustc_hash::FxHashMap;

use super::transaction::Member;

/// A group takes no further transactions once it has this many, or this many bytes of arguments.
pub(super) const MAX_GROUP_MEMBERS: usize = 256;
const MAX_GROUP_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Lines {
    /// For each line that has a running group, the transactions that wait behind it.
    waiting: BTreeMap<u64, VecDeque<Arrival>>,
    /// By the hash of a key: its line, and how often the line's running and waiting transactions name it. Never iterated.
    keys: FxHashMap<u64, (u64, usize)>,
    last_line: u64,
}

/// Consecutive transactions of one client, which stay together.
#[derive(Debug)]
struct Arrival {
    members: Vec<Member>,
    keys: Vec<u64>,
    must_lead: bool,
}

/// The right of a group to run in its line. It must be returned with [`Lines::leave`].
#[derive(Debug)]
pub(super) struct Turn {
    line: u64,
    keys: Vec<u64>,
}

impl Lines {
    /// Returns the transactions with their turn if they may start now, and otherwise keeps them.
    pub fn enter(&mut self, mut members: Vec<Member>) -> Option<(Vec<Member>, Turn)> {
        let writes = members.iter().any(|member| member.request.write);
        let footprints: Vec<Footprint> = members.iter().map(|member| Footprint::of(&member.request, writes)).collect();
        let must_lead = footprints[0].has_watches;
        let mut keys: Vec<u64> = footprints.into_iter().flat_map(|footprint| footprint.keys).collect();
        let known = keys.iter().find_map(|key| self.keys.get(key)).map(|(line, _)| *line);
        self.last_line += u64::from(known.is_none());
        let line = known.unwrap_or(self.last_line);
        keys.retain(|key| {
            let (owner, count) = self.keys.entry(*key).or_insert((line, 0));
            *count += usize::from(*owner == line);
            *owner == line
        });
        let waiting = self.waiting.entry(line).or_default();
        if known.is_none() {
            return Some((members, Turn { line, keys }));
        }
        members.iter_mut().for_each(|member| member.is_in_line = true);
        waiting.push_back(Arrival { members, keys, must_lead });
        None
    }

    /// Ends a group's turn. Returns the next group of its line.
    pub fn leave(&mut self, Turn { line, keys }: Turn) -> Option<(Vec<Member>, Turn)> {
        self.forget(keys);
        let waiting = self.waiting.get_mut(&line).expect("a line lasts as long as its turn");
        let Some(Arrival { mut members, mut keys, .. }) = waiting.pop_front() else {
            self.waiting.remove(&line);
            return None;
        };
        let mut bytes = size(&members);
        while members.len() < MAX_GROUP_MEMBERS
            && let Some(next) =
                waiting.pop_front_if(|next| !next.must_lead && bytes + size(&next.members) <= MAX_GROUP_BYTES)
        {
            bytes += size(&next.members);
            members.extend(next.members);
            keys.extend(next.keys);
        }
        Some((members, Turn { line, keys }))
    }

    /// Removes the waiting transactions of a session.
    pub fn withdraw(&mut self, session: u64) -> Vec<Member> {
        let (mut members, mut keys) = (Vec::new(), Vec::new());
        for waiting in self.waiting.values_mut() {
            waiting.retain_mut(|arrival| {
                if arrival.members[0].request.session == session {
                    members.append(&mut arrival.members);
                    keys.append(&mut arrival.keys);
                }
                !arrival.members.is_empty()
            });
        }
        self.forget(keys);
        members
    }

    fn forget(&mut self, keys: Vec<u64>) {
        for key in keys {
            let (_, count) = self.keys.get_mut(&key).expect("the key was counted");
            *count -= 1;
            if *count == 0 {
                self.keys.remove(&key);
            }
        }
    }
}

fn size(members: &[Member]) -> usize {
    members.iter().flat_map(|member| member.request.contents()).map(|word| word.len() + 8).sum()
}
