//! The problems of links between nodes that are both up.

use std::collections::BTreeSet;

use keyval_control::poor_links::{Link, PoorLinks};
use keyval_control::service::known_poor_links;
use keyval_dictionary::Dictionary;
use keyval_messages::node::{HealthProblem, LinkSymptom};
use keyval_messages::ownership::Member;
use keyval_messages::status::Problem;

use super::problem;
use crate::mesh::View;

const HEADS_MOVE: &str = "heads move to replicas that every node reaches; check the network between the two";

/// Whether this node reports that its link to the named peer is broken.
pub(super) fn has_broken_link_to(view: &View<'_>, peer: &str) -> bool {
    view.ailing.get(&view.me.id).into_iter().flatten().any(|problem| problem.unreached_peer() == Some(peer))
}

/// Whether a node runs, but has no usable link to most others.
pub(super) fn is_isolated(view: &View<'_>, member: &Member) -> bool {
    view.published.is_some_and(|it| known_poor_links(&it.dictionary, view.ailing).is_isolated(member.node.id))
}

/// One problem for each broken link, and for each node or single link over which work gets through badly.
pub(super) fn problems(view: &View<'_>) -> Vec<Problem> {
    let Some(published) = view.published else { return Vec::new() };
    let dictionary = &published.dictionary;
    let links = known_poor_links(dictionary, view.ailing);
    let mut found = broken_links(view, dictionary);
    for (link, symptom) in links.iter() {
        let Some(symptom) = symptom.filter(|it| !it.is_usable() || !is_planned_distance(link, dictionary)) else {
            continue;
        };
        let problem = poor_link(link, symptom, &links, dictionary);
        if !found.contains(&problem) {
            found.push(problem);
        }
    }
    found
}

fn broken_links(view: &View<'_>, dictionary: &Dictionary) -> Vec<Problem> {
    let mut pairs = BTreeSet::new();
    for (node, problems) in view.ailing {
        for peer in problems.iter().filter_map(HealthProblem::unreached_peer) {
            let mut ends = [dictionary.name_of(*node), peer.to_owned()];
            ends.sort();
            pairs.insert(ends);
        }
    }
    let describe = |[one, other]: [String; 2]| {
        let what = format!("the link between {one} and {other} is broken, although both are up");
        problem(true, "link-broken", what, HEADS_MOVE)
    };
    pairs.into_iter().map(describe).collect()
}

/// Names the node that is at fault, or else both ends.
fn poor_link((one, other): Link, symptom: LinkSymptom, links: &PoorLinks, dictionary: &Dictionary) -> Problem {
    let is_grave = !symptom.is_usable();
    let code = if is_grave { "link-unusable" } else { "link-slow" };
    let is_at_fault = |node: &_| if is_grave { links.is_isolated(*node) } else { links.is_slow(*node) };
    let Some(node) = [one, other].into_iter().find(is_at_fault) else {
        let mut ends = [dictionary.name_of(one), dictionary.name_of(other)];
        ends.sort();
        let doing = match links.has_sound_majority() {
            true => HEADS_MOVE,
            false => "nothing, because no node has better links; check the network and the load of the hosts",
        };
        return problem(is_grave, code, format!("between {} and {}, {symptom}", ends[0], ends[1]), doing);
    };
    let what = format!("on the links of {}, {}", dictionary.name_of(node), links.symptom_of(node).unwrap_or(symptom));
    let doing = match is_grave {
        true => "other drones take over each of its ranges that has another copy; check its network and its load",
        false => {
            "other drones take over its ranges, unless that costs a copy or a zone; check its network and its load"
        }
    };
    // Every write to the node's ranges takes that round trip.
    let grave_from = dictionary.settings.timing.heartbeat_interval();
    let is_crawling =
        matches!(links.symptom_of(node), Some(LinkSymptom::Slow(ms)) if u128::from(ms) >= grave_from.as_millis());
    problem(is_grave || is_crawling && dictionary.replica_counts(node).held > 0, code, what, doing)
}

/// Whether a link connects two zones that the copies need, so that the operator has chosen its length.
fn is_planned_distance((one, other): Link, dictionary: &Dictionary) -> bool {
    let zones: BTreeSet<&str> = dictionary.drones().map(Member::zone).collect();
    let zone_of = |node| dictionary.member(node).map(Member::zone);
    zone_of(one) != zone_of(other) && !zones.contains("") && zones.len() <= usize::from(dictionary.settings.factor)
}
