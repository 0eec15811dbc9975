//! Decides when a packed mesh spreads, and when operators are told that it will or will not.
//!
//! A spread is *near* before it is due. Meanwhile the commander learns key groups, whose keys can
//! still move within the shard. Only a spread for memory does not wait for them.

use std::time::Duration;

use keyval_types::{Instant, NodeId};

use super::cluster_clients::ClusterClients;
use super::command_mix::CommandMix;
use super::memory::MemoryWatch;
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::Loads;
use keyval_dictionary::spread::{gains_memory_by_spreading, max_packed_drones, usable_drones};

/// A worker counts as busy from this part of a core on.
const BUSY: f64 = 0.8;

/// How long the worker must be busy without a break. The spread is announced half way.
const BUSY_TIME: Duration = Duration::from_secs(30);

/// How long most commands must come through the cluster port. The spread is announced half way.
const CLUSTER_CLIENTS_TIME: Duration = Duration::from_secs(30);

/// Across shards, a transaction, script or multi-key command costs about ten simple ones. So from
/// this share of the commands on, spreading would double the work.
const MAX_MULTI_KEY_SHARE: f64 = 0.1;

/// The learner has its evidence already, and needs about two of its rounds to add a group.
const LEARNING_TIME: Duration = Duration::from_secs(4);

/// The longest that a spread waits for keys to reach their groups.
const MAX_GROUPING_TIME: Duration = Duration::from_secs(60);

/// An announcement for memory outlasts its reason by this much, so that uneven growth does not
/// repeat it.
const ANNOUNCEMENT_TIME: Duration = Duration::from_secs(30);

/// What the commander should do or say, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Spread the mesh. A proposal that is lost is decided again.
    Spread(String),
    /// Like `Spread`, because the shard's memory is running out.
    SpreadUrgently(String),
    /// Learn key groups, and spread in a moment.
    Prepare(String),
    /// Learn key groups, and warn operators that the mesh is close to spreading.
    Announce(String),
    /// Leave further drones or workers unused.
    StayPacked(String),
}

/// What the commander has seen of a packed mesh during its term.
#[derive(Debug, Default)]
pub struct Spreader {
    /// Whether the nodes report their loads. Without reports, only the number of drones counts.
    expects_loads: bool,
    /// Whether the term began with more drones than a packed mesh needs. An earlier commander then
    /// had a reason to keep it packed. None before the first review.
    has_inherited_drones: Option<bool>,
    mix: CommandMix,
    cluster_clients: ClusterClients,
    memory: MemoryWatch,
    /// The last reason for which memory was near, and when that held.
    memory_was_near: Option<(Instant, String)>,
    near_since: Option<Instant>,
    busy_since: Option<Instant>,
    /// When the commands were last of a kind that spreading does not help.
    obstructed_at: Option<Instant>,
}

impl Spreader {
    pub fn new(expects_loads: bool) -> Self {
        Self { expects_loads, ..Self::default() }
    }

    /// Notes that `loads` has a new report from this node.
    pub fn record(&mut self, now: Instant, dictionary: &Dictionary, loads: &Loads, node: NodeId) {
        let Some(load) = loads.node(node) else { return };
        self.cluster_clients.record(node, load);
        if let Some(packed) = load.packed {
            self.mix.record(now, node, packed.total);
            self.memory.record(now, dictionary, loads);
        }
    }

    /// Looks at the newest loads. The commander calls this at least once a second.
    pub fn review(&mut self, now: Instant, dictionary: &Dictionary, loads: &Loads) -> Option<Decision> {
        if !dictionary.may_spread() {
            *self = Self { has_inherited_drones: Some(false), ..Self::new(self.expects_loads) };
            return None;
        }
        let drones = || dictionary.drones().filter(|member| !member.drains).count();
        self.has_inherited_drones.get_or_insert_with(|| drones() > max_packed_drones(dictionary));
        let found = [
            self.review_memory(now, dictionary, loads),
            self.review_drones(dictionary),
            self.review_load(now, dictionary, loads),
            self.review_cluster_clients(dictionary),
        ];
        let decision = found.into_iter().flatten().min_by_key(|decision| match decision {
            Decision::SpreadUrgently(_) => 0,
            Decision::Spread(_) => 1,
            Decision::Prepare(_) | Decision::Announce(_) => 2,
            Decision::StayPacked(_) => 3,
        });
        let is_near = !matches!(decision, None | Some(Decision::StayPacked(_)));
        self.near_since = is_near.then(|| self.near_since.unwrap_or(now));
        match decision? {
            Decision::Spread(reason) if self.waits_for_groups(now, dictionary) => Some(Decision::Prepare(reason)),
            decision => Some(decision),
        }
    }

    fn waits_for_groups(&self, now: Instant, dictionary: &Dictionary) -> bool {
        let waited = now.since(self.near_since.unwrap_or(now));
        let limit = if dictionary.groups().is_moving() { MAX_GROUPING_TIME } else { LEARNING_TIME };
        self.mix.may_need_groups() && waited < limit
    }

    fn review_memory(&mut self, now: Instant, dictionary: &Dictionary, loads: &Loads) -> Option<Decision> {
        if !gains_memory_by_spreading(dictionary) {
            return None;
        }
        if let Some(reason) = self.memory.due(dictionary, loads) {
            return Some(Decision::SpreadUrgently(self.mix.with_cost(&reason)));
        }
        if let Some(reason) = self.memory.near(dictionary, loads) {
            self.memory_was_near = Some((now, reason));
        }
        let (_, reason) = self.memory_was_near.as_ref().filter(|(at, _)| now.since(*at) < ANNOUNCEMENT_TIME)?;
        Some(Decision::Announce(self.mix.with_cost(reason)))
    }

    fn review_drones(&self, dictionary: &Dictionary) -> Option<Decision> {
        let drones = usable_drones(dictionary);
        let most = max_packed_drones(dictionary);
        if drones <= most {
            return None;
        }
        if self.expects_loads {
            let has_keys = self.mix.keys()? > 0;
            let is_unknown = has_keys && self.has_inherited_drones == Some(true) && !self.mix.is_known();
            let obstacle = multi_key_obstacle(self.mix.established_share())
                .or_else(|| is_unknown.then(|| "the commander has seen too few of its commands".to_owned()));
            if let Some(obstacle) = obstacle {
                return Some(Decision::StayPacked(format!("although it has {drones} drones, because {obstacle}")));
            }
        }
        let reason = format!("it reached {drones} drones, and one shard needs no more than {most}");
        Some(Decision::Spread(self.mix.with_cost(&reason)))
    }

    fn review_load(&mut self, now: Instant, dictionary: &Dictionary, loads: &Loads) -> Option<Decision> {
        let Some(commands) = commands_if_busy(dictionary, loads) else {
            self.busy_since = None;
            self.obstructed_at = None;
            return None;
        };
        let busy_since = *self.busy_since.get_or_insert(now);
        if let Some(obstacle) = self.load_obstacle(dictionary, loads, commands) {
            self.obstructed_at = Some(now);
            let reason = || format!("although its worker is busy, because {obstacle}");
            return (now.since(busy_since) >= BUSY_TIME).then(|| Decision::StayPacked(reason()));
        }
        let busy_for = now.since(self.obstructed_at.unwrap_or(busy_since));
        if busy_for < BUSY_TIME / 2 {
            return None;
        }
        let seconds = busy_for.as_secs();
        let reason = format!("its worker was busy for {seconds} s, with {commands:.0} commands a second");
        let reason = self.mix.with_cost(&reason);
        Some(if busy_for < BUSY_TIME { Decision::Announce(reason) } else { Decision::Spread(reason) })
    }

    fn review_cluster_clients(&self, dictionary: &Dictionary) -> Option<Decision> {
        if usable_drones(dictionary) < 2 {
            return None;
        }
        let streak = self.cluster_clients.streak().filter(|streak| streak.duration >= CLUSTER_CLIENTS_TIME / 2)?;
        let is_due = streak.duration >= CLUSTER_CLIENTS_TIME;
        let mut obstacle = multi_key_obstacle(streak.multi_key_share.max(self.mix.established_share()));
        if obstacle.is_none() && streak.unsharded_share > 0.5 {
            obstacle = Some("most of its commands are for pinned databases or key groups".into());
        }
        if let Some(obstacle) = obstacle {
            return is_due
                .then(|| Decision::StayPacked(format!("although it has cluster clients, because {obstacle}")));
        }
        let reason = self.mix.with_cost("most of its commands came through the cluster port");
        Some(if is_due { Decision::Spread(reason) } else { Decision::Announce(reason) })
    }

    /// Why spreading would not help with this many commands a second, if so.
    fn load_obstacle(&self, dictionary: &Dictionary, loads: &Loads, commands: f64) -> Option<String> {
        let share = |rate: Option<f64>| rate.unwrap_or(0.0) / commands;
        let present = share(loads.range(Dictionary::PACKED_SHARD.first_range()).and_then(|it| it.multi_key_per_second));
        if let Some(obstacle) = multi_key_obstacle(present.max(self.mix.established_share())) {
            return Some(obstacle);
        }
        let mut unsharded = dictionary.ranges().skip(dictionary.sharded_ranges()).map(|(range, _)| range);
        let busiest = unsharded.find(|range| share(loads.range(*range).and_then(|it| it.commands_per_second)) > 0.5)?;
        // Status shows this to every user.
        let subject = dictionary.with_public_names().describe_range(busiest);
        Some(format!("most of its commands are for {subject}, which cannot be divided"))
    }
}

/// The shard's commands a second, if its worker is busy and another could help.
fn commands_if_busy(dictionary: &Dictionary, loads: &Loads) -> Option<f64> {
    let head = dictionary.head_of(Dictionary::PACKED_SHARD.first_range())?;
    let is_busy = loads.packed_utilization(head.node.id)? >= BUSY;
    let has_other_worker = usable_drones(dictionary) > 1 || dictionary.max_workers() > 1;
    let commands = loads.range(Dictionary::PACKED_SHARD.first_range())?.commands_per_second?;
    (is_busy && has_other_worker && commands > 0.0).then_some(commands)
}

fn multi_key_obstacle(share: f64) -> Option<String> {
    let percent = share * 100.0;
    (share >= MAX_MULTI_KEY_SHARE)
        .then(|| format!("{percent:.0}% of its commands are scripts, transactions or use several keys"))
}
