//! Ends a transition of the lease terms (`dictionary::lease_terms`, guard G32 in docs/internals/protocol.md).
//!
//! While a transition lasts, every node keeps reporting to the commander that it has adopted it. Once all replicas have, no lease on
//! the old terms is granted or renewed. The commander then waits out the longest of them, and proposes the end.
//!
//! - Only live incarnations that a chain lists are awaited. Any other node needs a lease from one of those to serve.
//! - Nothing is stored: a new commander collects the reports again, and waits again.

use std::collections::BTreeMap;

use super::reports::NodeIncarnation;
use keyval_dictionary::{Dictionary, Transition};
use keyval_messages::node::{CommanderMessage, Proposal};
use keyval_messages::ownership::Member;
use keyval_types::{Incarnation, Instant, NodeId, Version};

/// Repeats this node's report that it has adopted the transition.
#[derive(Debug, Default)]
pub(super) struct AdoptionReporter {
    /// The transition that was last reported, and when to repeat that.
    repeat: Option<(Version, Instant)>,
}

impl AdoptionReporter {
    /// The report to send to the commander now, if one is due.
    pub fn run(&mut self, now: Instant, dictionary: &Dictionary) -> Option<CommanderMessage> {
        let Some(Transition { began, .. }) = dictionary.transition() else {
            self.repeat = None;
            return None;
        };
        if self.repeat.is_some_and(|(reported, at)| reported == began && now < at) {
            return None;
        }
        self.repeat = Some((began, now + dictionary.holder_timing().failure_timeout));
        Some(CommanderMessage::AdoptedTransition(began))
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.repeat.map(|(_, at)| at)
    }
}

/// What the commander has learnt in its term about who has adopted the transition.
#[derive(Debug, Default)]
pub(super) struct Adoptions {
    /// The newest transition that each node has reported, and in which incarnation.
    reported: BTreeMap<NodeId, (Incarnation, Version)>,
    /// The transition that all replicas have adopted, and when the last lease on the old terms has expired.
    ends: Option<(Transition, Instant)>,
}

impl Adoptions {
    /// Records a report. Returns whether it is new.
    pub fn on_report(&mut self, from: NodeIncarnation, began: Version) -> bool {
        let report = (from.incarnation, began);
        let is_new = self.reported.get(&from.node).is_none_or(|known| *known < report);
        if is_new {
            self.reported.insert(from.node, report);
        }
        is_new
    }

    /// Starts the wait once all replicas have adopted the transition. Returns when that wait ends.
    pub fn update(&mut self, now: Instant, me: NodeId, dictionary: &Dictionary) -> Option<Instant> {
        self.reported.retain(|node, _| dictionary.roster.contains_key(node));
        let transition = dictionary.transition();
        if self.ends.map(|(known, _)| known) != transition {
            let adopted = transition.filter(|_| self.awaited(me, dictionary).is_empty());
            self.ends = adopted.map(|it| (it, now + it.longest_old_lease(dictionary.settings.timing)));
        }
        self.ends.map(|(_, at)| at)
    }

    /// The proposal that ends the transition, if the wait is over.
    pub fn next(&self, now: Instant) -> Option<Proposal> {
        self.ends.filter(|(_, at)| now >= *at).map(|(transition, _)| transition.end())
    }

    /// One line for each node that the transition waits for.
    pub fn activity(&self, me: NodeId, dictionary: &Dictionary) -> Vec<String> {
        let awaited = self.awaited(me, dictionary).into_iter().filter(|_| self.ends.is_none());
        awaited.map(|member| format!("a change of the settings waits for {}", member.node.name)).collect()
    }

    fn awaited<'a>(&self, me: NodeId, dictionary: &'a Dictionary) -> Vec<&'a Member> {
        let Some(transition) = dictionary.transition() else { return Vec::new() };
        let is_awaited = |member: &&Member| {
            let (node, incarnation) = (member.node.id, member.node.incarnation);
            let has_adopted = node == me || self.reported.get(&node) == Some(&(incarnation, transition.began));
            !has_adopted && !member.is_dead() && dictionary.is_in_any_chain(node, incarnation)
        };
        dictionary.roster.values().filter(is_awaited).collect()
    }
}
