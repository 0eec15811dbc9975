//! The problems that make keys unavailable, or leave them without a second copy.

use std::collections::BTreeMap;

use keyval_control::availability::Availability;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_messages::ownership::{Chain, Member, MemberState, OnTotalLoss};
use keyval_messages::status::Problem;
use keyval_types::{NodeId, RangeId};

use super::links::has_broken_link_to;
use super::{count, problem, span};
use crate::mesh::View;

/// What a range that is not served waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Awaited {
    /// The commander's next step, or an operator.
    Reassignment,
    /// A replica that does not answer. If there is a `fallback`, its archive is used after a while.
    Replica { silent: NodeId, fallback: Option<NodeId> },
}

/// One problem for the ranges that have the same head and wait for the same thing.
pub(super) fn unserved(view: &View<'_>, published: &Published, availability: Availability<'_>) -> Vec<Problem> {
    let dictionary = &published.dictionary;
    let mut waiting: BTreeMap<(Option<NodeId>, Awaited), Vec<RangeId>> = BTreeMap::new();
    for (range, chain) in dictionary.ranges().filter(|(_, chain)| !availability.is_served(chain)) {
        let head = chain.head().map(|head| head.node);
        waiting.entry((head, awaited(dictionary, availability, chain))).or_default().push(range);
    }
    let describe = |((head, awaited), ranges): ((Option<NodeId>, Awaited), Vec<RangeId>)| {
        let head = head.map(|node| dictionary.name_of(node));
        let action = match &head {
            Some(head) if has_broken_link_to(view, head) => {
                "other nodes serve them; this one does not reach their head".into()
            }
            _ => action(published, awaited),
        };
        let whose = head.map(|head| format!(", headed by {head}")).unwrap_or_default();
        problem(true, "ranges-unserved", format!("{}{whose}: not served", count(&ranges)), action)
    };
    waiting.into_iter().map(describe).collect()
}

fn awaited(dictionary: &Dictionary, availability: Availability<'_>, chain: &Chain) -> Awaited {
    let is_silent =
        |node: &NodeId| dictionary.member(*node).is_some_and(|member| member.standing == MemberState::Suspect);
    match chain.serving().map(|replica| replica.node).find(is_silent) {
        Some(silent) if !availability.can_fail_over(chain) => {
            Awaited::Replica { silent, fallback: availability.recovery_source(chain) }
        }
        _ => Awaited::Reassignment,
    }
}

fn action(published: &Published, awaited: Awaited) -> String {
    let (dictionary, settings) = (&published.dictionary, &published.dictionary.settings);
    if published.commander.is_none() {
        return "nothing until a commander is elected".into();
    }
    let Awaited::Replica { silent, fallback } = awaited else {
        return match settings.on_total_loss {
            OnTotalLoss::Wait => {
                "they wait for an operator to run `keyval ctl config set replication.on_total_loss recover`"
            }
            OnTotalLoss::Recover => "the commander is reassigning them",
        }
        .into();
    };
    let silent = dictionary.name_of(silent);
    match (fallback, settings.give_up_after()) {
        (Some(fallback), _) => format!(
            "they wait for {silent} until it has been silent for {} (archive.wait_for_members), and then continue from the archive of \
             {} if that has them; `keyval ctl drop` ends the wait",
            span(settings.wait_for_members),
            dictionary.name_of(fallback)
        ),
        (None, Some(after)) => {
            format!(
                "they are reassigned once {silent} has been silent for {}; commands are held meanwhile",
                span(after)
            )
        }
        (None, None) => format!(
            "they wait for {silent} without a time limit, because it may have writes that no other node has; if it will not return, run \
             `keyval ctl drop`"
        ),
    }
}

/// Reports a roster with fewer drones than `replication.factor`. That is serious once a node has
/// left. Until then the mesh is still being set up, or has a single node on purpose.
pub(super) fn too_few_drones(dictionary: &Dictionary) -> Option<Problem> {
    let is_drained = |member: &&Member| member.drains && dictionary.replica_counts(member.node.id).held == 0;
    let drained = dictionary.drones().filter(is_drained).count();
    let drones = dictionary.drones().count() - drained;
    let factor = usize::from(dictionary.settings.factor);
    let (code, what) = match drones {
        _ if drones >= factor => return None,
        0 | 1 => (
            "no-redundancy",
            format!("there is no redundancy: every range has one replica, and replication.factor is {factor}"),
        ),
        _ => ("few-drones", format!("every range has {drones} replicas, and replication.factor is {factor}")),
    };
    let doing = format!(
        "replicas are created as soon as another drone joins; `keyval ctl config set replication.factor {}` accepts fewer",
        drones.max(1)
    );
    Some(problem(drained > 0 || !dictionary.gone.is_empty(), code, what, doing))
}
