//! Dispatches operators' requests on the commander, and checks the preconditions of `MESH TAKEOVER` and of leadership transfers.

use super::node_changes::NodeChange;
use super::reports::NodeIncarnation;
use super::settings::Change;
use super::{Effect, Ownership};
use keyval_dictionary::Published;
use keyval_messages::node::MeshOrder::{self, Admin, Backups, Groups, Indexes, Report};
use keyval_messages::ownership::{Order, Pause, Role, VoterPreference};
use keyval_types::{Instant, NodeId, Version};

/// The error reply to `MESH TAKEOVER`, the recovery from a lost majority, while a commander exists.
const HAS_COMMANDER: &str = "the mesh has a commander, so there is nothing to recover";

impl Ownership {
    /// Checks, from local knowledge only, that this node may take over as the only voter.
    pub(super) fn may_take_over(&self, version: Version) -> Result<Vec<String>, String> {
        let published = self.published.as_ref().ok_or("this node belongs to no mesh")?;
        if published.commander.is_some() {
            return Err(HAS_COMMANDER.into());
        }
        let known = published.dictionary.version;
        if known != version {
            return Err(format!("this node has version {known}, not {version}"));
        }
        Ok(vec![format!("{} takes over, with version {version}", published.dictionary.name_of(self.me.id))])
    }

    /// Handles an operator's request that was forwarded by another node or submitted at this one.
    pub(super) fn on_order(
        &mut self,
        now: Instant,
        requester: (NodeId, u64),
        order: MeshOrder,
        effects: &mut Vec<Effect>,
    ) {
        let review_delay = self.review_delay();
        let (Some(leader), Some(published)) = (&mut self.leader, &self.published) else {
            // This node is not the commander. The sender will learn which node is, and resend the request there.
            return;
        };
        match order {
            Admin(Order::StepDown { to }) => {
                let result = may_step_down(published, self.me.id, to);
                if result.is_ok() && to != Some(self.me.id) && leader.requests.is_new_order(requester) {
                    effects.push(Effect::StepDown { to });
                }
                leader.requests.reply(requester, result);
            }
            Admin(Order::Drop { node }) => {
                leader.requests.drop_node(requester, node, &published.dictionary, &leader.liveness, self.me.id);
            }
            Admin(Order::Pause { since_ms, for_ms }) => {
                leader.requests.set_pause(requester, Some(Pause { by: requester.0, since_ms, for_ms }));
            }
            Admin(Order::Resume) => leader.requests.set_pause(requester, None),
            Admin(Order::GoOn) => leader.requests.end_timed_pause(requester, &published.dictionary),
            Admin(Order::Configure { key, value }) => {
                leader.requests.configure(requester, Change::Setting { key, value }, &published.dictionary)
            }
            Groups(change) => leader.requests.configure(requester, Change::Groups(change), &published.dictionary),
            Backups(change) => leader.requests.configure(requester, Change::Backups(change), &published.dictionary),
            Indexes(change) => leader.requests.configure(requester, Change::Indexes(change), &published.dictionary),
            Report(report) => leader.requests.configure(requester, Change::Report(report), &published.dictionary),
            Admin(Order::AcceptLoss(ranges)) => {
                leader.requests.configure(requester, Change::AcceptLoss(ranges), &published.dictionary)
            }
            Admin(Order::Scripts(change)) => leader.requests.change_scripts(requester, change, &published.dictionary),
            Admin(Order::Config(changes)) => leader.requests.change_config(requester, changes),
            Admin(Order::Users(change)) => leader.requests.change_users(requester, change, &published.dictionary),
            Admin(Order::Drain { node }) => leader.change_node(requester, node, NodeChange::Drain(true), published),
            Admin(Order::Abort { node }) => leader.change_node(requester, node, NodeChange::Drain(false), published),
            Admin(Order::Rest { node, incarnation }) => {
                let reply = leader.restarting.begin(
                    now,
                    requester,
                    NodeIncarnation { node, incarnation },
                    &published.dictionary,
                );
                if let Some((requester, result)) = reply {
                    leader.requests.reply(requester, result);
                }
            }
            Admin(Order::Promote { node }) => {
                leader.change_node(requester, node, NodeChange::Vote(VoterPreference::Votes), published)
            }
            Admin(Order::Demote { node }) => {
                leader.change_node(requester, node, NodeChange::Vote(VoterPreference::Learns), published)
            }
            Admin(Order::Weigh { node, weight }) => {
                leader.change_node(requester, node, NodeChange::Weight(weight), published)
            }
            Admin(Order::Zone { node, zone }) => leader.change_node(requester, node, NodeChange::Zone(zone), published),
            Admin(Order::Preview { drain }) => {
                let result = leader.preview(&published.dictionary, drain);
                leader.requests.reply(requester, result);
            }
            Admin(Order::TakeOver { .. }) => {
                leader.requests.reply(requester, Err(HAS_COMMANDER.into()));
            }
            Admin(Order::Rebalance) => {
                if leader.requests.is_new_order(requester) {
                    leader.reports.forget_park_timeouts();
                    leader.examiner.forgive();
                }
                let result = leader.preview(&published.dictionary, None);
                leader.requests.reply(requester, result);
            }
        }
        leader.schedule_review(now, review_delay);
    }
}

/// Checks that the commander may transfer leadership, to `to` or else to any suitable voter.
pub(crate) fn may_step_down(published: &Published, me: NodeId, to: Option<NodeId>) -> Result<Vec<String>, String> {
    let dictionary = &published.dictionary;
    let name = dictionary.name_of(me);
    let can_succeed = |node: NodeId| {
        let drone = dictionary.member(node).is_some_and(|member| member.node.role == Role::Drone);
        drone && published.seats.is_voter(node) && node != me
    };
    match to {
        Some(node) if node == me => Ok(vec![format!("{name} is already the commander")]),
        Some(node) if dictionary.member(node).is_none() => Err(format!("no node {node} is on the roster")),
        Some(node) if !can_succeed(node) => {
            Err(format!("{} does not vote, or is a witness, so it cannot be the commander", dictionary.name_of(node)))
        }
        Some(node) => Ok(vec![format!("{name} is transferring leadership to {}", dictionary.name_of(node))]),
        None if dictionary.roster.keys().any(|node| can_succeed(*node)) => {
            Ok(vec![format!("{name} is transferring leadership to the most suitable voter")])
        }
        None => Err(format!("only {name} can be the commander: no other drone votes")),
    }
}
