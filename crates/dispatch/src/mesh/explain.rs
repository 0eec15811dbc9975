//! `MESH EXPLAIN`: the state of a range, a node or some keys, and the events that led to it.

mod groups;

use std::collections::BTreeSet;

use self::groups::{Membership, WithGroup};
use super::describe::{self, NO_MESH, availability, role, standing};
use super::{Clearance, View};
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::history::Topic;
use keyval_engine::commands::KeyMap;
use keyval_messages::events::{Event, EventKind};
use keyval_messages::node::HealthProblem;
use keyval_messages::status::{EventStatus, Explanation, Location};
use keyval_types::{Database, NodeId, RangeId, SLOTS, Slot};
use serde::Serialize;

/// An explanation has at most this many events.
const MAX_EVENTS: usize = 50;

/// This many of them are the newest failures, however many moves have followed.
const RESERVED_FOR_FAILURES: usize = 25;

enum Target<'a> {
    Range(RangeId),
    Node(NodeId),
    /// Keys of database 0, at least one.
    Keys(Vec<&'a [u8]>),
}

/// Explains `range:N`, `slot:N`, `db:N`, `group:NAME`, `key:KEY`, `keys:KEY KEY ...`, `node:NAME`, a number (a slot) or a node's name.
///
/// # Errors
/// When there is no such thing, or before this node knows a dictionary.
pub fn explain(view: &View<'_>, what: &str) -> Result<Explanation, String> {
    explain_target(view, what).map(|explained| explained.reply)
}

/// The reply to `MESH EXPLAIN`: [`explain`], with the subject's key group.
pub(super) fn explain_with_group(view: &View<'_>, what: &str) -> Result<impl Serialize + use<>, String> {
    explain_target(view, what)
}

/// The reply to `MESH LOCATE`: [`describe::locate`], with the key's group.
pub(super) fn locate_with_group(view: &View<'_>, key: &[u8]) -> Result<impl Serialize + use<>, String> {
    let locator = view.published.ok_or(NO_MESH)?.dictionary.locator(Database::ZERO);
    Ok(WithGroup::<Location> { reply: describe::locate(view, key)?, group: Membership::of_key(locator, key) })
}

fn explain_target(view: &View<'_>, what: &str) -> Result<WithGroup<Explanation>, String> {
    let published = view.published.ok_or(NO_MESH)?;
    let dictionary = &published.dictionary;
    let locator = dictionary.locator(Database::ZERO);
    let (mut reply, group) = match target(view, dictionary, what)? {
        Target::Range(range) => {
            let shows_patterns = view.clearance != Clearance::Restricted;
            let group = dictionary.groups().of_range(range).map(|group| Membership::of_group(group, shows_patterns));
            (explain_range(view, published, range), group)
        }
        Target::Node(node) => (explain_node(view, published, node), None),
        Target::Keys(keys) => match keys[..] {
            [key] => {
                let range = describe::existing(dictionary, locator.range_of(key))?;
                (explain_range(view, published, range), Membership::of_key(locator, key))
            }
            _ => (explain_keys(dictionary, &keys), None),
        },
    };
    reply.now.extend(group.iter().flat_map(|group| group.lines.iter().cloned()));
    Ok(WithGroup { reply, group })
}

fn explain_keys(dictionary: &Dictionary, keys: &[&[u8]]) -> Explanation {
    let locator = dictionary.locator(Database::ZERO);
    let place = |key: &&[u8]| {
        let range = locator.range_of(key);
        format!("{} belongs to range {range}, {}", key.escape_ascii(), dictionary.describe_range(range))
    };
    let now = keys.iter().map(place).chain([groups::advice(locator, keys)]).collect();
    Explanation { what: format!("{} keys of database 0", keys.len()), now, events: Vec::new() }
}

/// The range that `range:N`, `slot:N`, `db:N` or a number (a slot) means.
///
/// # Errors
/// When it means something else, or before this node knows a dictionary.
pub(super) fn range(view: &View<'_>, what: &str) -> Result<RangeId, String> {
    let published = view.published.ok_or(NO_MESH)?;
    match target(view, &published.dictionary, what)? {
        Target::Range(range) => Ok(range),
        Target::Node(_) => Err(format!("ERR {what:?} is a node; expected range:N or slot:N")),
        Target::Keys(_) => Err(format!("ERR {what:?} names keys; expected range:N or slot:N")),
    }
}

fn target<'a>(view: &View<'_>, dictionary: &Dictionary, what: &'a str) -> Result<Target<'a>, String> {
    let (total, sharded) = (dictionary.chains.len(), dictionary.sharded_ranges());
    let number = |text: &str, below: usize| {
        let number = text.parse().ok().filter(|number: &u16| usize::from(*number) < below);
        number.ok_or_else(|| format!("ERR {what:?}: expected a number from 0 to {}", below - 1))
    };
    let slots = usize::from(SLOTS);
    match what.split_once(':') {
        Some(("range", text)) => Ok(Target::Range(RangeId(number(text, total)?))),
        Some(("slot", text)) => Ok(Target::Range(Slot(number(text, slots)?).range(sharded))),
        Some(("db", text)) => {
            let database = Database::new(number(text, Database::COUNT)?.into()).expect("the number was checked");
            match dictionary.key_map(database) {
                KeyMap::Pinned(range) => describe::existing(dictionary, range).map(Target::Range),
                KeyMap::Sharded(_) => Err("ERR database 0 is sharded; name one of its ranges or slots".into()),
            }
        }
        Some(("group", name)) => {
            let group = dictionary.groups().named(name).ok_or_else(|| format!("ERR there is no key group {name:?}"))?;
            describe::existing(dictionary, group.range).map(Target::Range)
        }
        Some(("key", key)) => Ok(Target::Keys(vec![key.as_bytes()])),
        Some(("keys", keys)) if keys.trim_ascii().is_empty() => Err("ERR expected keys, separated by spaces".into()),
        Some(("keys", keys)) => Ok(Target::Keys(keys.split_ascii_whitespace().map(str::as_bytes).collect())),
        Some(("node", name)) => describe::find_node(view, name).map(Target::Node),
        _ if what.bytes().all(|byte| byte.is_ascii_digit()) && !what.is_empty() => {
            Ok(Target::Range(Slot(number(what, slots)?).range(sharded)))
        }
        _ => describe::find_node(view, what).map(Target::Node),
    }
}

fn explain_range(view: &View<'_>, published: &Published, range: RangeId) -> Explanation {
    let dictionary = &published.dictionary;
    let chain = dictionary.chain(range);
    let mut now = vec![format!(
        "epoch {}, generation {}, last changed in dictionary version {} (current version {})",
        chain.epoch, chain.generation, chain.changed, dictionary.version
    )];
    for (place, replica) in chain.holders.iter().enumerate() {
        let part = if place == 0 && replica.state.serves() { "head" } else { "member" };
        let state = match dictionary.roster.get(&replica.node) {
            Some(member) if member.node.incarnation == replica.incarnation => standing(member.standing).to_owned(),
            Some(member) => format!(
                "listed as incarnation {}, now running as incarnation {}",
                replica.incarnation, member.node.incarnation
            ),
            None => "not on the roster".to_owned(),
        };
        now.push(format!("{part} {}: {}, {state}", dictionary.name_of(replica.node), replica.state));
    }
    for former in &chain.former {
        now.push(format!(
            "former member {}, until epoch {}: may still have its copy, which is not read",
            dictionary.name_of(former.node),
            former.until
        ));
    }
    now.push(match dictionary.head_of(range).filter(|_| availability(view, published).is_served(chain)) {
        Some(member) => format!("served by {} ({})", member.node.name, member.node.addresses.client),
        None => "not served; MESH STATUS shows what the mesh is doing about it".to_owned(),
    });
    now.push(format!("last change: {}", dictionary.describe_cause(&chain.cause)));
    let shard = dictionary.shard_with(range);
    if shard.ranges().len() > 1 {
        now.push(format!(
            "part of shard {}, whose {} ranges share this chain and one log",
            shard.id(),
            shard.ranges().len()
        ));
    }
    now.extend(dictionary.describe_affinity(range));
    // Also show elections, since no repair happens without a commander, and failures of nodes that may have been replicas.
    let members: BTreeSet<NodeId> =
        chain.holders.iter().map(|replica| replica.node).chain(chain.former.iter().map(|former| former.node)).collect();
    let concerns = |event: &Event| match event.kind {
        EventKind::CommanderElected | EventKind::CommanderLost => true,
        EventKind::NodeSuspect | EventKind::NodeUp => event.node.is_some_and(|node| members.contains(&node)),
        _ => event.ranges.contains(&range),
    };
    let events = newest_events(view, concerns);
    Explanation { what: format!("range {range}, {}", dictionary.describe_range(range)), now, events }
}

fn explain_node(view: &View<'_>, published: &Published, node: NodeId) -> Explanation {
    let status = describe::nodes(view).nodes.into_iter().find(|status| status.id == node.to_string());
    let mut now = Vec::new();
    let mut what = format!("node {node}");
    if let (Some(status), Some(member)) = (status, published.dictionary.roster.get(&node)) {
        what = format!("{} {} ({node})", role(member.node.role), status.name);
        let commands =
            if status.commander { format!("commander in term {}", published.term) } else { "not the commander".into() };
        now.push(format!("{}, {commands}, voting role: {}", status.state, status.seat));
        now.push(format!(
            "heads {} ranges, holds {}, of which {} are loading",
            status.heads, status.holds, status.loading
        ));
        now.push(format!(
            "incarnation {}, peer port {}, client port {}",
            status.incarnation, status.peer, status.client
        ));
        if let Some(dead) = member.dead {
            now.push(format!("incarnations up to {dead} are known to have exited"));
        }
    }
    if let Some(faults) = view.ailing.get(&node).filter(|faults| faults.iter().any(HealthProblem::is_trouble)) {
        now.push(format!("reports that it is unhealthy: {}", HealthProblem::join(faults)));
    }
    let events = newest_events(view, |event| event.node == Some(node));
    Explanation { what, now, events }
}

fn newest_events(view: &View<'_>, concerns: impl Fn(&Event) -> bool) -> Vec<EventStatus> {
    let local = view.chronicle.unrecorded(view.now.instant).map(|observation| &observation.entry);
    let all: Vec<_> = view.chronicle.events().chain(local).filter(|recorded| concerns(&recorded.event)).collect();
    let newest_first = (0..all.len()).rev();
    let failures = newest_first.clone().filter(|index| all[*index].topic == Topic::Failure);
    let mut chosen: BTreeSet<usize> = failures.take(RESERVED_FOR_FAILURES).collect();
    for index in newest_first {
        if chosen.len() < MAX_EVENTS {
            chosen.insert(index);
        }
    }
    chosen.into_iter().map(|index| describe::event(view, all[index])).collect()
}
