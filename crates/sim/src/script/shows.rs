//! The scenario commands `show` and `head`, which print the state of the mesh. `help` lists them.

use std::error::Error;
use std::fmt::Write as _;

use super::summary::Summary;
use super::{Arguments, Scenario, find_host};
use crate::clock::Time;
use crate::node::Node;
use crate::world::{HostState, World};
use keyval_messages::node::Forecast;
use keyval_messages::ownership::{Chain, ReplicaState};
use keyval_messages::status::{ComparisonResult, Verification};
use keyval_store::store::Store;
use keyval_types::RangeId;

/// Runs `show` or `head`. Returns None for any other command.
pub(super) fn show(
    scenario: &mut Scenario,
    name: &str,
    arguments: &mut Arguments,
) -> Result<Option<String>, Box<dyn Error>> {
    let since = scenario.remembered_at;
    let world = scenario.world()?;
    let output = match name {
        "head" => {
            let (range, chain) = chain_of(world, arguments)?;
            let head = chain.head().map_or("nobody".into(), |head| world.name(head.node));
            format!("{head} heads range {range}\n")
        }
        "show" => {
            let what = arguments.word().ok_or("show needs an argument, see `help show`")?;
            match what.as_str() {
                "events" => events(world, since, arguments)?,
                what => show_topic(world, what, arguments)?,
            }
        }
        _ => return Ok(None),
    };
    Ok(Some(output))
}

fn groups(world: &World) -> Result<String, Box<dyn Error>> {
    let dictionary = world.newest_dictionary().ok_or("no dictionary is committed yet")?;
    let mut output = format!("database 0 is {}\n", if dictionary.settings.pin_zero { "pinned" } else { "sharded" });
    for group in dictionary.groups().groups() {
        let rules: Vec<String> = group.rules.iter().map(|rule| format!("{} {:?}", rule.pattern, rule.state)).collect();
        writeln!(output, "{} in range {}: {}", group.name, group.range, rules.join(", "))?;
    }
    Ok(output)
}

fn feature_level(place: &HostState) -> String {
    let Some(node) = &place.node else { return place.ended.clone().unwrap_or("down".into()) };
    let Some(published) = &node.published else { return "no dictionary".into() };
    match published.dictionary.require_feature_level(node.feature_level) {
        Ok(()) => format!("level {}", published.dictionary.feature_level()),
        Err(too_low) => format!("level {}, held back by [{}]", too_low.committed, too_low.nodes.join(" ")),
    }
}

fn show_topic(world: &World, what: &str, arguments: &mut Arguments) -> Result<String, Box<dyn Error>> {
    let summary = Summary::of(world);
    let mut output = String::new();
    match what {
        "commander" => match &summary.commander {
            Some((name, term)) => writeln!(output, "{name} is the commander in term {term}")?,
            None => writeln!(output, "no commander")?,
        },
        "roster" => {
            for (name, standing) in &summary.roster {
                writeln!(output, "{name} {standing}")?;
            }
        }
        "groups" => output = groups(world)?,
        "level" => {
            for place in &world.places {
                writeln!(output, "{}: {}", place.name, feature_level(place))?;
            }
        }
        "history" => {
            let host = find_host(world, &arguments.key("at").ok_or("show history needs at=NODE")?)?;
            let history =
                world.places[host.0].node.as_ref().and_then(Node::history).ok_or("the node is not running")?;
            let about = arguments.key("about").unwrap_or_default();
            for event in history.events().iter().map(|recorded| &recorded.event) {
                let line = format!("{:?}: {}", event.kind, world.with_node_names(&event.text));
                if line.contains(&about) {
                    writeln!(output, "{line}")?;
                }
            }
        }
        "clocks" => {
            for host in world.hosts() {
                let Some(node) = &world.places[host.0].node else { continue };
                let skewed = node.clocks(world.clock(host)).skewed.into_iter();
                let mut skewed: Vec<_> =
                    skewed.map(|(node, ms)| format!("{} {:+.0}s", world.name(node), ms as f64 / 1e3)).collect();
                skewed.sort();
                writeln!(output, "{}: skewed [{}]", world.places[host.0].name, skewed.join(", "))?;
            }
        }
        "heads" => writeln!(output, "{}", summary.heads())?,
        "seats" => {
            let newest = world.newest().ok_or("no dictionary is committed yet")?;
            let names = |nodes: &[keyval_types::NodeId]| {
                let mut names: Vec<String> = nodes.iter().map(|node| world.name(*node)).collect();
                names.sort();
                names.join(" ")
            };
            writeln!(output, "voters: {}", names(&newest.seats.voters))?;
            writeln!(output, "learners: {}", names(&newest.seats.learners))?;
        }
        "terms" => {
            for place in &world.places {
                let Some(node) = place.node.as_ref() else { continue };
                let term = node.published.as_ref().map(|published| published.term);
                let term = term.map_or("no term".into(), |term| format!("term {term}"));
                writeln!(output, "{}: {term}", place.name)?;
            }
        }
        "memory" => {
            for place in &world.places {
                let Some(node) = place.node.as_ref() else { continue };
                let held: usize = node.stores().iter().map(Store::used_bytes).sum();
                let limit = place.spec.limits.memory.saturating_mul(node.stores().len());
                writeln!(output, "{}: {}% full", place.name, (held * 100 + limit / 2) / limit)?;
            }
        }
        "forecast" => {
            let known = world.places.iter().filter_map(|place| place.node.as_ref()?.forecast.as_deref());
            let Forecast { will_spread, stays_packed, repair_waits, cannot_repair } =
                known.last().cloned().unwrap_or_default();
            let findings = [
                ("will spread", will_spread),
                ("stays packed", stays_packed),
                ("repair waits", repair_waits),
                ("cannot repair", cannot_repair),
            ];
            for (name, text) in findings {
                writeln!(output, "{name}: {}", text.as_deref().unwrap_or("no"))?;
            }
        }
        "votes" => {
            for place in &world.places {
                let hard = place.disk.recover().hard;
                let vote = hard.vote.map_or("none".into(), |vote| world.name(vote));
                writeln!(output, "{}: term {}, vote {vote}", place.name, hard.term)?;
            }
        }
        "holders" => {
            let (range, _) = chain_of(world, arguments)?;
            for host in world.hosts() {
                let Some(node) = &world.places[host.0].node else { continue };
                let Some(seen) = node.store_of(range).inspect(range, world.clock(host)) else { continue };
                let state = seen.state.map_or("former".to_string(), |state| format!("{state:?}").to_lowercase());
                let answers = if seen.answers { "answers" } else { "does not answer" };
                writeln!(output, "{}: {state}, {} keys, {answers}", world.places[host.0].name, seen.len)?;
            }
        }
        "elements" => {
            let (range, _) = chain_of(world, arguments)?;
            for place in &world.places {
                let Some(keyspace) = place.node.as_ref().and_then(|node| node.store_of(range).keyspace(range)) else {
                    continue;
                };
                let (elements, orphans) = (keyspace.element_count(), keyspace.orphan_count());
                writeln!(output, "{}: {elements} elements, {orphans} orphans", place.name)?;
            }
        }
        "transfers" => {
            let stores = world.places.iter().filter_map(|place| place.node.as_ref()).flat_map(|node| node.stores());
            let (mut keys, mut writes) = (0, 0);
            for transfers in stores.map(|store| store.transfers()) {
                keys += transfers.entries_streamed;
                writes += transfers.writes_repaired;
            }
            writeln!(output, "{keys} keys streamed, {writes} writes sent again")?;
        }
        "chain" => {
            let (range, chain) = chain_of(world, arguments)?;
            writeln!(output, "range {range}: {}", describe_chain(world, chain))?;
        }
        "state" => writeln!(output, "{}", summary.describe())?,
        _ => return Err(format!("{what} cannot be shown").into()),
    }
    Ok(output)
}

/// Formats a comparison of replicas: one line for each range with a problem, and then the totals.
pub(super) fn verification(verification: &Verification) -> String {
    let mut lines: Vec<String> = Vec::new();
    let states = verification.ranges.iter().flat_map(|range| &range.holders).map(|replica| replica.compared);
    let loading = states.filter(|compared| *compared == ComparisonResult::Loading).count();
    for range in verification.ranges.iter().filter(|range| !range.well) {
        let holders = range.holders.iter().map(|replica| {
            let keys = replica.keys.map_or("nothing".to_owned(), |keys| format!("{keys} keys"));
            format!("{} {:?} ({keys})", replica.name, replica.compared).to_lowercase()
        });
        lines.push(format!("range {}: {}", range.range, holders.collect::<Vec<_>>().join(", ")));
    }
    let word = if verification.well { "the same" } else { "not the same" };
    let loading = if loading > 0 { format!(", {loading} loading") } else { String::new() };
    lines.push(format!("{} ranges, {} keys: {word}{loading}", verification.ranges.len(), verification.keys));
    lines.join("\n")
}

pub(super) fn chain_of<'a>(
    world: &'a World,
    arguments: &mut Arguments,
) -> Result<(RangeId, &'a Chain), Box<dyn Error>> {
    let key = arguments.word().ok_or("expected a key")?;
    world.newest_dictionary().ok_or("no dictionary is committed yet")?;
    let range = world.range_of(key.as_bytes());
    Ok((range, world.newest_chain(range).ok_or("the database has not been used yet")?))
}

fn describe_chain(world: &World, chain: &Chain) -> String {
    format!("epoch {}, generation {}, {}", chain.epoch, chain.generation, members(world, chain))
}

/// Formats the replicas of a chain, head first, and marks those that are loading or leaving.
pub(super) fn members(world: &World, chain: &Chain) -> String {
    let holders = chain.holders.iter().map(|replica| {
        let state = match replica.state {
            ReplicaState::Serving => "",
            ReplicaState::Loading => " loading",
            ReplicaState::Leaving => " leaving",
        };
        format!("{}{state}", world.name(replica.node))
    });
    holders.collect::<Vec<_>>().join(" - ")
}

/// Formats the events that nodes have recorded, oldest first and without duplicates.
fn events(world: &World, since: Time, arguments: &mut Arguments) -> Result<String, Box<dyn Error>> {
    let at = arguments.key("at").map(|name| find_host(world, &name)).transpose()?;
    let kind = arguments.word();
    let about = arguments.key("about");
    let mut notes: Vec<_> = world
        .hosts()
        .filter(|host| at.is_none_or(|at| at == *host))
        .flat_map(|host| world.places[host.0].events())
        .filter(|(noted, _)| *noted > since)
        .filter(|(_, event)| kind.as_ref().is_none_or(|kind| format!("{:?}", event.kind).eq_ignore_ascii_case(kind)))
        .collect();
    notes.sort_by_key(|(at, event)| (event.version, *at));
    let mut output = String::new();
    let mut printed = std::collections::BTreeSet::new();
    for (_, event) in notes {
        let text = world.with_node_names(&event.text);
        if about.as_ref().is_some_and(|about| !text.contains(about.as_str())) || !printed.insert(text.clone()) {
            continue;
        }
        writeln!(output, "{:?}: {text}", event.kind)?;
    }
    Ok(output)
}
