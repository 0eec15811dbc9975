//! What a `WAIT` or a `WAITAOF` waits for, and how it counts the replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use keyval_control::availability::Availability;
use keyval_dictionary::Published;
use keyval_messages::client::Reply;
use keyval_messages::ownership::{Chain, Replica};
use keyval_resp as resp;
use keyval_types::{Incarnation, NodeId, ShardId};

use super::view::{PortKind, View};

/// A command that waits for replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    goal: Goal,
    wanted: Counts,
    /// None waits without end.
    pub timeout: Option<Duration>,
    /// The node, if the command covers only its slots.
    own_node: Option<NodeId>,
}

/// Which replicas count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// All.
    Replicated,
    /// Those with an archive, which has synced each write before its reply.
    WrittenThrough,
    /// Those that have synced their archives since the command began.
    Synced,
}

/// The lowest counts among the ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// 1 if every head counts.
    pub(super) heads: i64,
    /// The replicas besides the head.
    pub(super) replicas: i64,
}

impl Wait {
    pub(super) fn new(view: &View, goal: Goal, wanted: Counts, timeout: &[u8]) -> Result<Self, Reply> {
        let timeout = match resp::integer(timeout) {
            None => return Err(Reply::error("ERR timeout is not an integer or out of range")),
            Some(..0) => return Err(Reply::error("ERR timeout is negative")),
            Some(ms) if ms.checked_add_unsigned(view.now.wall_ms).is_none() => {
                return Err(Reply::error("ERR timeout is out of range"));
            }
            Some(ms) => (ms > 0).then(|| Duration::from_millis(ms.unsigned_abs())),
        };
        Ok(Self { goal, wanted, timeout, own_node: (view.door == PortKind::Cluster).then_some(view.me.node) })
    }

    /// The chains that the client's port covers. A cluster client takes the minimum over all nodes, so a node without slots
    /// reports on the whole mesh.
    fn chains<'a>(&self, published: &'a Published) -> impl Iterator<Item = &'a Chain> + use<'a> {
        let dictionary = &published.dictionary;
        let own = self.own_node.map(|node| dictionary.ranges_of_primary(node)).unwrap_or_default();
        let shards: BTreeSet<ShardId> = own.into_iter().map(|range| dictionary.shard_of(range)).collect();
        let covered = dictionary.shard_chains().filter(move |(shard, _)| shards.is_empty() || shards.contains(shard));
        covered.map(|(_, chain)| &**chain)
    }

    /// Counts the reachable replicas. `has_synced` tells which have synced their archives since the command began.
    pub fn count(&self, published: &Published, has_synced: impl Fn(&Replica) -> bool) -> Counts {
        let availability = Availability::new(published, false);
        let counts = |replica: &&Replica| {
            availability.is_reachable(replica)
                && match self.goal {
                    Goal::Replicated => true,
                    Goal::WrittenThrough => has_archive(published, replica),
                    Goal::Synced => has_synced(replica),
                }
        };
        let heads = self.chains(published).all(|chain| chain.head().filter(counts).is_some());
        let replicas = self.chains(published).map(|chain| chain.serving().skip(1).filter(counts).count()).min();
        Counts { heads: i64::from(heads), replicas: replicas.unwrap_or(0) as i64 }
    }

    /// Whether the command can reply with these counts before its timeout.
    pub fn is_met(&self, counts: Counts) -> bool {
        counts.heads >= self.wanted.heads && counts.replicas >= self.wanted.replicas
    }

    /// The processes whose archives must be synced, with repetitions.
    pub fn archives_to_sync<'a>(
        &self,
        published: &'a Published,
    ) -> impl Iterator<Item = (NodeId, Incarnation)> + use<'a> {
        let is_needed = self.goal == Goal::Synced;
        let replicas = self.chains(published).flat_map(Chain::serving);
        replicas.filter(move |it| is_needed && has_archive(published, it)).map(|it| (it.node, it.incarnation))
    }

    /// Fails if a range has lost all its replicas since the command began, because its writes may have gone with them.
    pub fn check_generations(&self, first: &Published, now: &Published) -> Result<(), Reply> {
        let mut chains = first.dictionary.chains.iter().zip(now.dictionary.chains.iter());
        match chains.any(|(first, now)| first.generation < now.generation) {
            true => Err(Reply::error(
                "UNCERTAIN a range has lost all its replicas meanwhile; `keyval ctl status` says what was lost",
            )),
            false => Ok(()),
        }
    }

    /// The command's reply.
    pub fn reply(&self, counts: Counts) -> Reply {
        match self.goal {
            Goal::Replicated => Reply::Integer(counts.replicas),
            _ => Reply::Array(vec![Reply::Integer(counts.heads), Reply::Integer(counts.replicas)]),
        }
    }
}

fn has_archive(published: &Published, replica: &Replica) -> bool {
    published.dictionary.member(replica.node).is_some_and(|member| member.node.archives)
}
