//! Converts the roster and the chains to the JSON types of `messages::status`.

use std::collections::BTreeMap;

use super::{Clearance, View};
use keyval_control::availability::{Availability, commander_lease_expired};
use keyval_control::spread::shard_counts;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::event_log::RecordedEvent;
use keyval_messages::election::Membership;
use keyval_messages::events::{Event, EventKind};
use keyval_messages::ownership::{Chain, Member, MemberState, ReplicaState, Role};
use keyval_messages::status::{
    Commander, EventStatus, FeatureLevelStatus, GroupRange, Head, KeyLayout, Location, Map, NodeCounts, NodeName,
    NodeStatus, Nodes, PinnedDatabase, RangeCounts, ReplicaStatus, Run, ShardRanges,
};
use keyval_types::{Database, FeatureLevel, NodeId, RangeId, Slot};

/// The error of a node that has no dictionary yet.
pub(super) const NO_MESH: &str = "NOMESH this node belongs to no mesh yet; MESH STATUS shows what it is waiting for";

const HIDDEN_TEXT: &str = "(hidden from this user, because it may name keys or clients)";

pub(super) fn availability<'a>(view: &View<'_>, published: &'a Published) -> Availability<'a> {
    Availability::new(published, view.leases.is_some_and(|leases| commander_lease_expired(leases, view.now.instant)))
}

/// This node's id and name.
pub(super) fn me(view: &View<'_>) -> NodeName {
    let listed = view.published.and_then(|published| published.dictionary.roster.get(&view.me.id));
    let name = listed.map_or(&view.me.name, |member| &member.node.name);
    NodeName { id: view.me.id.to_string(), name: name.clone() }
}

/// This node's state, as docs/internals/protocol.md names it.
pub(super) fn own_state(view: &View<'_>) -> &'static str {
    let Some(published) = view.published else { return "joining" };
    match published.dictionary.roster.get(&view.me.id) {
        Some(member) => state(view, member),
        None if published.dictionary.gone.contains_key(&view.me.id) => "gone",
        None => "joining",
    }
}

/// Whether a roster entry is an earlier incarnation of this node.
pub(super) fn is_earlier_incarnation(view: &View<'_>, member: &Member) -> bool {
    member.node.id == view.me.id && member.node.incarnation != view.me.incarnation
}

/// The state of a member. An incarnation that is not admitted yet is `joining`.
fn state(view: &View<'_>, member: &Member) -> &'static str {
    match member.standing {
        _ if is_earlier_incarnation(view, member) => "joining",
        // The standing changes one commit after the drain is confirmed, and the next drain may be quicker.
        MemberState::Up if member.drains => "draining",
        other => standing(other),
    }
}

pub(super) fn standing(standing: MemberState) -> &'static str {
    match standing {
        MemberState::Joining => "joining",
        MemberState::Up => "up",
        MemberState::Suspect => "suspect",
        MemberState::Draining => "draining",
    }
}

pub(super) fn node_name(dictionary: &Dictionary, node: NodeId) -> NodeName {
    NodeName { id: node.to_string(), name: dictionary.name_of(node) }
}

/// The commander and its client address, if the roster lists it.
pub(super) fn commander(published: &Published) -> Option<Commander> {
    let member = published.dictionary.roster.get(&published.commander?)?;
    Some(Commander {
        id: member.node.id.to_string(),
        name: member.node.name.clone(),
        client: member.node.addresses.client.clone(),
    })
}

pub(super) fn count_nodes(view: &View<'_>, published: &Published) -> NodeCounts {
    let roster = &published.dictionary.roster;
    NodeCounts {
        roster: roster.len(),
        up: roster
            .values()
            .filter(|member| member.standing == MemberState::Up && !is_earlier_incarnation(view, member))
            .count(),
        drones: roster.values().filter(|member| member.node.role == Role::Drone).count(),
        voters: published.seats.voters.len(),
        learners: published.seats.learners.len(),
    }
}

pub(super) fn count_ranges(view: &View<'_>, published: &Published) -> RangeCounts {
    let dictionary = &published.dictionary;
    let (total, unserved) = (dictionary.chains.len(), availability(view, published).unserved_ranges());
    let mut counts = RangeCounts { total, unserved, served: total - unserved, ..RangeCounts::default() };
    for (_, chain) in dictionary.ranges() {
        counts.loading += usize::from(has(chain, ReplicaState::Loading));
        counts.leaving += usize::from(has(chain, ReplicaState::Leaving));
    }
    counts
}

pub(super) fn has(chain: &Chain, state: ReplicaState) -> bool {
    chain.holders.iter().any(|replica| replica.state == state)
}

/// `MESH NODES`. A node without a dictionary lists itself alone.
pub fn nodes(view: &View<'_>) -> Nodes {
    let Some(published) = view.published else {
        let me = Member::new(0, view.me.clone(), MemberState::Joining);
        return Nodes {
            version: 0,
            nodes: vec![node_status(view, &me, Share::default(), &Membership::default(), false)],
            feature_level: None,
            shards: BTreeMap::new(),
        };
    };
    let shares = shares(&published.dictionary);
    let mut nodes: Vec<NodeStatus> = published
        .dictionary
        .roster
        .values()
        .map(|member| {
            let id = member.node.id;
            let share = shares.get(&id).copied().unwrap_or_default();
            node_status(view, member, share, &published.seats, published.commander == Some(id))
        })
        .collect();
    nodes.sort_by(|a, b| (natural(&a.name), &a.id).cmp(&(natural(&b.name), &b.id)));
    let shards =
        shard_counts(&published.dictionary).into_iter().map(|(node, counts)| (node.to_string(), counts)).collect();
    Nodes {
        version: published.dictionary.version.0,
        nodes,
        feature_level: Some(feature_level(&published.dictionary)),
        shards,
    }
}

pub(super) fn feature_level(dictionary: &Dictionary) -> FeatureLevelStatus {
    let name = |member: &Member| NodeName { id: member.node.id.to_string(), name: member.node.name.clone() };
    let mut held_back_by: Vec<NodeName> = dictionary.holding_back(FeatureLevel::HIGHEST).map(name).collect();
    held_back_by.sort_by(|a, b| natural(&a.name).cmp(&natural(&b.name)));
    FeatureLevelStatus { committed: dictionary.feature_level().0, supported: FeatureLevel::HIGHEST.0, held_back_by }
}

/// A sort key that orders names by their trailing number, so that `node-2` precedes `node-10`.
fn natural(name: &str) -> (&str, u64) {
    let text = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    (text, name[text.len()..].parse().unwrap_or_default())
}

#[derive(Clone, Copy, Default)]
struct Share {
    heads: usize,
    holds: usize,
    loading: usize,
}

fn shares(dictionary: &Dictionary) -> BTreeMap<NodeId, Share> {
    let mut shares: BTreeMap<NodeId, Share> = BTreeMap::new();
    for (_, chain) in dictionary.ranges() {
        if let Some(head) = chain.head() {
            shares.entry(head.node).or_default().heads += 1;
        }
        for replica in &chain.holders {
            let share = shares.entry(replica.node).or_default();
            share.holds += 1;
            share.loading += usize::from(replica.state == ReplicaState::Loading);
        }
    }
    shares
}

fn node_status(view: &View<'_>, member: &Member, share: Share, membership: &Membership, commander: bool) -> NodeStatus {
    let node = &member.node;
    let seat = if membership.is_voter(node.id) {
        "voter"
    } else if membership.learners.contains(&node.id) {
        "learner"
    } else {
        "none"
    };
    NodeStatus {
        id: node.id.to_string(),
        name: node.name.clone(),
        role: role(node.role).to_owned(),
        state: state(view, member).to_owned(),
        commander,
        seat: seat.to_owned(),
        incarnation: node.incarnation.0,
        heads: share.heads,
        holds: share.holds,
        loading: share.loading,
        weight: member.weight(),
        zone: member.zone().to_owned(),
        host: member.node.host.clone(),
        client: node.addresses.client.clone(),
        cluster: node.addresses.cluster.clone(),
        console: node.addresses.console.clone(),
        peer: node.addresses.peer.clone(),
        me: node.id == view.me.id,
    }
}

pub(super) fn role(role: Role) -> &'static str {
    match role {
        Role::Drone => "drone",
        Role::Witness => "witness",
    }
}

/// `MESH MAP`.
///
/// # Errors
/// Before this node knows a dictionary.
pub fn map(view: &View<'_>) -> Result<Map, String> {
    let published = view.published.ok_or(NO_MESH)?;
    let (dictionary, availability) = (&published.dictionary, availability(view, published));
    let total = dictionary.sharded_ranges();
    let mut runs: Vec<Run> = Vec::new();
    for (range, chain) in dictionary.sharded() {
        let (first, last) = range.slots(total);
        let (holders, served) = (replicas(dictionary, chain), availability.is_served(chain));
        match runs.last_mut() {
            Some(run) if run.holders == holders && run.served == served => {
                run.slots.1 = last.0;
                run.ranges.1 = range.0;
            }
            _ => runs.push(Run { slots: (first.0, last.0), ranges: (range.0, range.0), served, holders }),
        }
    }
    let databases = dictionary.pinned().map(|(database, range, chain)| PinnedDatabase {
        database: database.number(),
        range: range.0,
        served: availability.is_served(chain),
        holders: replicas(dictionary, chain),
    });
    let groups = dictionary.groups().groups().iter().filter(|group| dictionary.is_group_range(group.range));
    let groups = groups.map(|group| {
        let chain = dictionary.chains.get(usize::from(group.range.0));
        GroupRange {
            name: group.name.clone(),
            range: group.range.0,
            served: chain.is_some_and(|chain| availability.is_served(chain)),
            holders: chain.map(|chain| replicas(dictionary, chain)).unwrap_or_default(),
        }
    });
    let spare = dictionary.ranges().filter(|(range, _)| dictionary.is_spare_range(*range)).map(|(range, _)| range.0);
    let layout = KeyLayout { version: dictionary.groups().version(), moving: dictionary.groups().is_moving() };
    let shards = dictionary.shard_chains().filter_map(|(id, chain)| {
        let ranges: Vec<u16> = dictionary.shard_with(id).ranges().iter().map(|range| range.0).collect();
        (ranges.len() > 1).then(|| ShardRanges { id: id.first_range().0, ranges, holders: replicas(dictionary, chain) })
    });
    Ok(Map {
        version: dictionary.version.0,
        ranges: total,
        runs,
        databases: databases.collect(),
        groups: groups.collect(),
        spare_ranges: spare.collect(),
        layout,
        shards: shards.collect(),
    })
}

/// `MESH LOCATE`.
///
/// # Errors
/// Before this node knows a dictionary.
pub fn locate(view: &View<'_>, key: &[u8]) -> Result<Location, String> {
    let published = view.published.ok_or(NO_MESH)?;
    let (dictionary, availability) = (&published.dictionary, availability(view, published));
    let slot = Slot::of_key(key);
    let range = existing(dictionary, dictionary.locator(Database::ZERO).range_of(key))?;
    let chain = dictionary.chain(range);
    let head = chain.head().and_then(|head| dictionary.roster.get(&head.node)).map(|member| Head {
        id: member.node.id.to_string(),
        name: member.node.name.clone(),
        client: member.node.addresses.client.clone(),
        cluster: member.node.addresses.cluster.clone(),
    });
    Ok(Location {
        key: String::from_utf8_lossy(key).into_owned(),
        slot: slot.0,
        range: range.0,
        epoch: chain.epoch.0,
        generation: chain.generation.0,
        served: availability.is_served(chain),
        head,
        holders: replicas(dictionary, chain),
    })
}

/// Refuses the range of a pinned database or key group that has not been created.
pub(super) fn existing(dictionary: &Dictionary, range: RangeId) -> Result<RangeId, String> {
    match usize::from(range.0) < dictionary.chains.len() {
        true => Ok(range),
        false => Err(format!("ERR {} has not been used yet, so it has no replicas", dictionary.describe_range(range))),
    }
}

fn replicas(dictionary: &Dictionary, chain: &Chain) -> Vec<ReplicaStatus> {
    let status = |replica: &keyval_messages::ownership::Replica| ReplicaStatus {
        id: replica.node.to_string(),
        name: dictionary.name_of(replica.node),
        state: replica.state.to_string(),
    };
    chain.holders.iter().map(status).collect()
}

pub(super) fn event(view: &View<'_>, recorded: &RecordedEvent) -> EventStatus {
    let event = &recorded.event;
    let name = |node| match view.published {
        Some(published) => node_name(&published.dictionary, node),
        None => NodeName { id: node.to_string(), name: node.to_string() },
    };
    EventStatus {
        number: recorded.number,
        local: recorded.number == 0,
        wall_ms: recorded.wall_ms,
        kind: format!("{:?}", event.kind),
        term: event.term.0,
        version: event.version.0,
        node: event.node.map(name),
        ranges: runs(event.ranges.iter().copied()),
        text: match view.clearance {
            Clearance::Restricted if may_name_data(view, event) => HIDDEN_TEXT.to_owned(),
            _ => event.text.clone(),
        },
    }
}

/// Whether an event's text may name keys, key groups or clients. The text is free and may come from an earlier release, so only the
/// event's subject can tell.
fn may_name_data(view: &View<'_>, event: &Event) -> bool {
    use EventKind as Kind;
    match event.kind {
        Kind::SettingChanged | Kind::Noticed => true,
        Kind::ChainsChanged => match (&event.ranges[..], view.published) {
            ([range], Some(published)) => published.dictionary.is_group_range(*range),
            (_, published) => published.is_none(),
        },
        Kind::CommanderElected | Kind::CommanderLost | Kind::SeatsChanged | Kind::RangesLost | Kind::ClockSkew => false,
        Kind::NodeAdmitted | Kind::NodeUp | Kind::NodeSuspect | Kind::NodeLost => false,
        Kind::NodeRemoved | Kind::NodeDraining => false,
    }
}

/// Formats range numbers with consecutive ones merged, as in "3, 7-9".
pub(super) fn runs(ranges: impl IntoIterator<Item = RangeId>) -> String {
    let mut runs: Vec<(u16, u16)> = Vec::new();
    for range in ranges {
        match runs.last_mut() {
            Some((_, last)) if u32::from(*last) + 1 == u32::from(range.0) => *last = range.0,
            _ => runs.push((range.0, range.0)),
        }
    }
    let shown = |(first, last): &(u16, u16)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    runs.iter().map(shown).collect::<Vec<_>>().join(", ")
}

/// Finds a node by its name or id. An id may be shortened to any unambiguous prefix.
pub(super) fn find_node(view: &View<'_>, text: &str) -> Result<NodeId, String> {
    let roster = &view.published.ok_or(NO_MESH)?.dictionary.roster;
    let named: Vec<NodeId> =
        roster.values().filter(|member| member.node.name == text).map(|member| member.node.id).collect();
    if let [node] = named[..] {
        return Ok(node);
    }
    let begins = |node: &&NodeId| text.len() >= 4 && node.to_string().starts_with(&text.to_ascii_lowercase());
    let by_id: Vec<NodeId> = roster.keys().filter(begins).copied().collect();
    match by_id[..] {
        [node] => Ok(node),
        [] if named.is_empty() => Err(format!("ERR no node on the roster is named {text:?}; MESH NODES lists them")),
        _ => Err(format!("ERR {text:?} matches several nodes; use the node id")),
    }
}
