//! The flush commands that this node has received, and the keys that flushes have deleted from its
//! replicas, until the node reports them.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_messages::node::report::{FlushCommand, FlushDeletion};
use keyval_types::{Instant, NodeId, RangeId};

use crate::actors::runtime::sync::lock;

/// Deletions wait for this long, so that another node's report of their command arrives first.
const DELETION_DELAY: Duration = Duration::from_millis(1_500);

/// Deletions in one database within this time are reported as one.
const SAME_FLUSH_MS: u64 = 100;

/// The most clients that one report tells apart, and the length of their descriptions.
const MAX_CLIENTS: usize = 16;
const MAX_CLIENT_CHARS: usize = 200;

/// A report takes no further batch once it has this many deletions.
const MAX_DELETIONS: usize = 64;

/// The most batches that wait. Further ones are added to the last.
const MAX_BATCHES: usize = 1_024;

/// The keys that flushes have deleted from one replica since its worker's previous health check.
pub struct RangeDeletion {
    pub range: RangeId,
    /// The range's head at the time.
    pub head: Option<NodeId>,
    pub wall_ms: u64,
    pub keys: u64,
}

#[derive(Default)]
pub struct FlushNews {
    commands: Mutex<Vec<FlushCommand>>,
    batches: Mutex<VecDeque<(Instant, Vec<RangeDeletion>)>>,
}

impl FlushNews {
    pub fn add_command(&self, wall_ms: u64, database: Option<u8>, client: &str) {
        let mut commands = lock(&self.commands);
        let mut client = Some(client.chars().take(MAX_CLIENT_CHARS).collect::<String>());
        if commands.len() >= MAX_CLIENTS && commands.iter().all(|it| it.database != database || it.client != client) {
            client = None;
        }
        match commands.iter_mut().find(|it| it.database == database && it.client == client) {
            Some(same) => {
                same.last_ms = wall_ms;
                same.count += 1;
            }
            None => commands.push(FlushCommand { database, client, first_ms: wall_ms, last_ms: wall_ms, count: 1 }),
        }
    }

    pub fn take_commands(&self) -> Vec<FlushCommand> {
        std::mem::take(&mut *lock(&self.commands))
    }

    pub fn add_deletions(&self, now: Instant, batch: Vec<RangeDeletion>) {
        let mut batches = lock(&self.batches);
        if batches.len() < MAX_BATCHES {
            return batches.push_back((now, batch));
        }
        let (_, last) = batches.back_mut().expect("the queue is full");
        for deletion in batch {
            match last.iter_mut().find(|it| it.range == deletion.range && it.head == deletion.head) {
                Some(same) => same.keys += deletion.keys,
                None => last.push(deletion),
            }
        }
    }

    /// The deletions that are due, of the ranges that this node headed or has taken over from a failed head.
    pub fn take_deletions(&self, now: Instant, me: NodeId, dictionary: &Dictionary) -> Vec<FlushDeletion> {
        let is_mine = |deletion: &RangeDeletion| {
            let former_head = deletion.head.and_then(|head| dictionary.member(head));
            let has_failed = former_head.is_none_or(|member| !member.serves());
            deletion.head == Some(me) || has_failed && head_of(dictionary, deletion.range) == Some(me)
        };
        let mut batches = lock(&self.batches);
        let mut deletions: Vec<FlushDeletion> = Vec::new();
        while deletions.len() < MAX_DELETIONS && batches.front().is_some_and(|(at, _)| now.since(*at) >= DELETION_DELAY)
        {
            let (_, batch) = batches.pop_front().expect("it has a front");
            for RangeDeletion { range, wall_ms, keys, .. } in batch.into_iter().filter(is_mine) {
                let database = dictionary.pinned_database(range).map_or(0, |database| database.number() as u8);
                let same = deletions
                    .iter_mut()
                    .find(|it| it.database == database && it.wall_ms.abs_diff(wall_ms) <= SAME_FLUSH_MS);
                match same {
                    Some(same) => same.keys += keys,
                    None => deletions.push(FlushDeletion { database, wall_ms, keys }),
                }
            }
        }
        deletions
    }
}

pub fn head_of(dictionary: &Dictionary, range: RangeId) -> Option<NodeId> {
    Some(dictionary.chains.get(usize::from(range.0))?.head()?.node)
}
