//! The conditions of the scenario commands `until` and `expect`. `help` lists them.

use std::error::Error;
use std::fmt;

use super::shows;
use super::summary::Summary;
use crate::checker::{find_divergence, find_imbalance};
use crate::network::Host;
use crate::world::{Watch, WatchAction, World};
use keyval_control::spread::ShardsStatus;
use keyval_dictionary::Dictionary;
use keyval_dictionary::spread::Spread;
use keyval_messages::ownership::{MemberState, ReplicaState, Role};

/// A condition of the scenario commands `until` and `expect`, whose syntax has been validated.
#[derive(Clone, Debug)]
pub(super) struct Condition {
    words: Vec<String>,
}

/// Validates the arguments of `until` or `expect` as a condition.
pub(super) fn parse(words: &[String]) -> Result<Condition, Box<dyn Error>> {
    let all: Vec<&str> = words.iter().map(String::as_str).collect();
    let known = match all.as_slice() {
        ["commander" | "served" | "agreed" | "balanced" | "whole" | "changing" | "equal" | "swept" | "unlocked"] => {
            true
        }
        ["settled" | "moving" | "reconfiguring" | "configured"] => true,
        ["commander", _] | ["commander", "not", _] => true,
        ["term" | "version", "same" | "higher"] => true,
        ["settled" | "roster" | "learners" | "level", count] => count.parse::<usize>().is_ok(),
        ["voters", _, ..] | ["moved", _] => true,
        [_, "up" | "suspect" | "joining" | "draining" | "listed" | "gone"] => true,
        [_, "voter" | "learner" | "heads" | "empty" | "answers" | "silent" | "ended" | "runs"] => true,
        [_, "follows", _] | ["chain", _, _] | [_, "knows", _, _] => true,
        [_, "says" | "hears" | "proposes", _, rest @ ..] => {
            rest.chunks(2).all(|pair| matches!(pair, ["from" | "to" | "of", _]))
        }
        _ => false,
    };
    if known { Ok(Condition { words: words.to_vec() }) } else { Err(format!("no condition: {}", all.join(" ")).into()) }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words.join(" "))
    }
}

impl Condition {
    /// Whether the condition may hold only briefly, so that it must be evaluated after every event.
    pub(super) fn is_transient(&self) -> bool {
        self.words[0] == "chain" || matches!(self.words.get(1).map(String::as_str), Some("knows")) || self.is_event()
    }

    /// Whether the condition is an event, such as a message, that leaves no state to check afterwards.
    pub(super) fn is_event(&self) -> bool {
        matches!(self.words.get(1).map(String::as_str), Some("says" | "hears" | "proposes"))
    }

    /// The breakpoint (`Watch`) that stops the run at the message or proposal that the condition names. None for other conditions.
    pub(super) fn watch(&self, world: &World) -> Option<Watch> {
        let [by, action, word, rest @ ..] = self.words.as_slice() else { return None };
        let action = match action.as_str() {
            "says" => WatchAction::Says,
            "hears" => WatchAction::Hears,
            "proposes" => WatchAction::Proposes,
            _ => return None,
        };
        let after = |preposition: &str| rest.chunks(2).find(|pair| pair[0] == preposition).map(|pair| pair[1].clone());
        let range = after("of").map(|key| world.range_of(key.as_bytes()));
        Some(Watch::new(by.clone(), action, word.clone(), after("from").or_else(|| after("to")), range))
    }

    /// Whether the condition holds now. `remembered` is the mesh's state when the scenario last ran `remember`.
    pub(super) fn holds(&self, world: &World, remembered: &Summary) -> bool {
        let words: Vec<&str> = self.words.iter().map(String::as_str).collect();
        let commander = || world.commander().map(|it| world.name(it.node));
        match words.as_slice() {
            ["commander"] => commander().is_some(),
            ["commander", "none"] => commander().is_none(),
            ["commander", "not", name] => commander().is_some_and(|it| it != *name),
            ["commander", name] => commander().as_deref() == Some(name),
            ["term", how] => compare(how, Summary::of(world).term, remembered.term),
            ["version", how] => compare(how, Summary::of(world).version, remembered.version),
            ["settled"] => world.are_groups_settled() && is_agreed(world),
            ["moving"] => world.group_table().is_some_and(|table| table.is_moving()),
            ["reconfiguring"] => world.newest_dictionary().is_some_and(Dictionary::is_changing_lease_terms),
            ["configured"] => world.newest_dictionary().is_some_and(|it| !it.is_changing_lease_terms()),
            ["served"] => world.is_served(),
            ["agreed"] => is_agreed(world),
            ["balanced"] => world.newest_dictionary().is_some_and(|it| find_imbalance(it).is_none()),
            ["whole"] => is_whole(world),
            ["equal"] => find_divergence(&world.views_with_digests()).is_none(),
            ["swept"] => world.orphans().is_none(),
            ["unlocked"] => world.locks().is_none(),
            ["changing"] => world.newest().is_some_and(|it| !it.seats.outgoing.is_empty()),
            ["settled", count] => is_settled(world, count.parse().unwrap_or(0)),
            ["roster", count] => world.newest_dictionary().is_some_and(|it| it.roster.len().to_string() == *count),
            ["learners", count] => world.newest().is_some_and(|it| it.seats.learners.len().to_string() == *count),
            ["level", level] => world.newest_dictionary().is_some_and(|it| it.feature_level().to_string() == *level),
            ["voters", names @ ..] => are_voters(world, names),
            ["moved", name] => Summary::of(world).moved(remembered).all(|(_, from, _)| from == *name),
            [name, "follows", other] => follows(world, name, other),
            ["chain", key, members] => world.newest_dictionary().is_some_and(|it| are_members(world, it, key, members)),
            [name, "knows", key, members] => {
                let known = world.host(name).and_then(|host| world.dictionary(host));
                known.is_some_and(|it| are_members(world, it, key, members))
            }
            [_, "says" | "hears" | "proposes", ..] => world.has_seen(),
            [name, state] => node_is(world, name, state),
            _ => false,
        }
    }
}

fn compare<T: Ord>(how: &str, now: T, then: T) -> bool {
    if how == "same" { now == then } else { now > then }
}

fn are_members(world: &World, dictionary: &Dictionary, key: &str, members: &str) -> bool {
    let range = world.range_of(key.as_bytes());
    dictionary.chains.get(usize::from(range.0)).is_some_and(|chain| shows::members(world, chain) == members)
}

fn is_agreed(world: &World) -> bool {
    let Some(newest) = world.newest_dictionary() else { return false };
    let running = world.places.iter().filter(|place| place.runs()).filter_map(|place| place.node.as_ref());
    let known: Vec<_> = running
        .filter(|node| newest.roster.contains_key(&node.me().0))
        .map(|node| {
            let published = node.published.as_ref()?;
            Some((published.dictionary.version, published.term, published.commander))
        })
        .collect();
    known.windows(2).all(|pair| pair[0] == pair[1]) && known.first().is_some_and(Option::is_some)
}

fn drones(dictionary: &Dictionary) -> usize {
    dictionary.roster.values().filter(|member| member.node.role == Role::Drone).count()
}

fn is_whole(world: &World) -> bool {
    let Some(dictionary) = world.newest_dictionary() else { return false };
    let wanted = usize::from(dictionary.settings.factor).min(drones(dictionary));
    let serving = |state: ReplicaState| state == ReplicaState::Serving;
    dictionary
        .chains
        .iter()
        .all(|chain| chain.holders.len() == wanted && chain.holders.iter().all(|holder| serving(holder.state)))
}

fn is_settled(world: &World, count: usize) -> bool {
    let Some(newest) = world.newest() else { return false };
    let dictionary = &newest.dictionary;
    let seats = &newest.seats;
    let drones = drones(dictionary);
    let wanted = world.expected_voters(drones, count.saturating_sub(drones));
    dictionary.roster.len() == count
        && dictionary.roster.values().all(|member| member.standing == MemberState::Up)
        && seats.voters.len() == wanted
        && seats.outgoing.is_empty()
        && world.commander().is_some()
        && is_whole(world)
        && find_imbalance(dictionary).is_none()
        && (world.spread.is_none() || has_final_shards(world, dictionary))
        && is_agreed(world)
        && world.is_served()
}

/// Whether the commander has no reason left to spread the mesh, or to split or merge a shard.
fn has_final_shards(world: &World, dictionary: &Dictionary) -> bool {
    let shards = ShardsStatus::of(dictionary);
    let has_second_spare = drones(dictionary) > usize::from(dictionary.settings.factor) + 1;
    let mut forecasts = world.places.iter().filter_map(|place| place.node.as_ref()?.forecast.as_deref());
    let stays_packed = forecasts.any(|forecast| forecast.stays_packed.is_some());
    let will_spread = shards.packed && shards.spread == Spread::Auto && has_second_spare && !stays_packed;
    !will_spread && !shards.regrouping
}

fn are_voters(world: &World, names: &[&str]) -> bool {
    let Some(newest) = world.newest() else { return false };
    if !newest.seats.outgoing.is_empty() {
        return false;
    }
    let mut voters: Vec<String> = newest.seats.voters.iter().map(|id| world.name(*id)).collect();
    voters.sort();
    match names {
        [count] if count.parse::<usize>().is_ok() => voters.len().to_string() == *count,
        names => {
            let mut names = names.to_vec();
            names.sort_unstable();
            voters == names
        }
    }
}

fn follows(world: &World, name: &str, other: &str) -> bool {
    let published = world.host(name).and_then(|host| world.places[host.0].node.as_ref()?.known());
    published.and_then(|it| it.commander).is_some_and(|it| world.name(it) == other)
}

fn node_is(world: &World, name: &str, state: &str) -> bool {
    let place = world.host(name).map(|host: Host| &world.places[host.0]);
    let answers = || world.views(false).iter().any(|view| world.name(view.node) == name && !view.answers.is_empty());
    match state {
        "runs" => return place.is_some_and(|place| place.runs()),
        "ended" => return place.is_some_and(|place| place.ended.is_some()),
        "answers" => return answers(),
        "silent" => return !answers(),
        _ => {}
    }
    let Some(newest) = world.newest() else { return false };
    let dictionary = &newest.dictionary;
    let member = dictionary.roster.iter().find(|(id, _)| world.name(**id) == name);
    let Some((id, member)) = member else { return state == "gone" };
    let heads = || dictionary.chains.iter().any(|chain| chain.head().is_some_and(|head| head.node == *id));
    match state {
        "listed" => true,
        "voter" => newest.seats.voters.contains(id) && newest.seats.outgoing.is_empty(),
        "learner" => newest.seats.learners.contains(id),
        "heads" => heads(),
        "empty" => !heads(),
        standing => member.standing.to_string() == standing,
    }
}
