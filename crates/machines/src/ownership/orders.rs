//! Dispatches operators' orders on the commander, and checks the preconditions of take-overs and step-downs.

use super::evidence::Life;
use super::wishes::Want;
use super::{Effect, Ownership};
use crate::election::Published;
use keyval_messages::ownership::{Franchise, Order, Pause, Role};
use keyval_types::{Instant, NodeId, Version};

/// The error for a take-over while a commander exists.
const COMMANDED: &str = "the mesh has a commander, so there is nothing to recover";

impl Ownership {
    /// Checks, from local knowledge only, that this node may take over as the only voter.
    pub(super) fn may_take_over(&self, version: Version) -> Result<Vec<String>, String> {
        let published = self.published.as_ref().ok_or("this node belongs to no mesh")?;
        if published.commander.is_some() {
            return Err(COMMANDED.into());
        }
        let known = published.dictionary.version;
        if known != version {
            return Err(format!("this node has version {known}, not {version}"));
        }
        Ok(vec![format!("{} takes over, with version {version}", published.dictionary.name_of(self.me.id))])
    }

    /// Handles an order that was forwarded by another node or submitted at this one.
    pub(super) fn on_order(&mut self, now: Instant, asker: (NodeId, u64), order: Order, effects: &mut Vec<Effect>) {
        let pace = self.pace();
        let (Some(reign), Some(published)) = (&mut self.reign, &self.published) else {
            // This node is not the commander. The sender will learn which node is, and resend the order there.
            return;
        };
        match order {
            Order::StepDown { to } => {
                let result = may_step_down(published, self.me.id, to);
                if result.is_ok() && to != Some(self.me.id) && reign.desk.is_first_asking(asker) {
                    effects.push(Effect::StepDown { to });
                }
                reign.desk.reply(asker, result);
            }
            Order::Drop { node } => {
                reign.desk.drop_node(asker, node, &published.dictionary, &reign.watch, self.me.id);
            }
            Order::Pause { since_ms, for_ms } => {
                reign.desk.wish(asker, Some(Pause { by: asker.0, since_ms, for_ms }));
            }
            Order::Resume => reign.desk.wish(asker, None),
            Order::GoOn => reign.desk.go_on(asker, &published.dictionary),
            Order::Configure { key, value } => reign.desk.configure(asker, (key, value), &published.dictionary),
            Order::Scripts(change) => reign.desk.change_scripts(asker, change, &published.dictionary),
            Order::Config(changes) => reign.desk.change_config(asker, changes),
            Order::Users(change) => reign.desk.change_users(asker, change, &published.dictionary),
            Order::Drain { node } => reign.want(asker, node, Want::Leave(true), published),
            Order::Abort { node } => reign.want(asker, node, Want::Leave(false), published),
            Order::Rest { node, incarnation } => {
                let reply = reign.resting.begin(now, asker, Life { node, incarnation }, &published.dictionary);
                if let Some((asker, result)) = reply {
                    reign.desk.reply(asker, result);
                }
            }
            Order::Promote { node } => reign.want(asker, node, Want::Vote(Franchise::Votes), published),
            Order::Demote { node } => reign.want(asker, node, Want::Vote(Franchise::Learns), published),
            Order::Weigh { node, weight } => reign.want(asker, node, Want::Weigh(weight), published),
            Order::Zone { node, zone } => reign.want(asker, node, Want::Zone(zone), published),
            Order::Preview { drain } => {
                let result = reign.preview(now, &published.dictionary, drain);
                reign.desk.reply(asker, result);
            }
            Order::TakeOver { .. } => {
                reign.desk.reply(asker, Err(COMMANDED.into()));
            }
            Order::Rebalance => {
                if reign.desk.is_first_asking(asker) {
                    reign.evidence.forget_balked();
                    reign.watch.forget_apart();
                }
                let result = reign.preview(now, &published.dictionary, None);
                reign.desk.reply(asker, result);
            }
        }
        reign.stir(now, pace);
    }
}

/// Checks that the commander may transfer leadership, to `to` or else to any suitable voter.
pub(crate) fn may_step_down(published: &Published, me: NodeId, to: Option<NodeId>) -> Result<Vec<String>, String> {
    let dictionary = &published.dictionary;
    let name = dictionary.name_of(me);
    let can_follow = |node: NodeId| {
        let drone = dictionary.member(node).is_some_and(|member| member.node.role == Role::Drone);
        drone && published.seats.votes(node) && node != me
    };
    match to {
        Some(node) if node == me => Ok(vec![format!("{name} is already the commander")]),
        Some(node) if dictionary.member(node).is_none() => Err(format!("no node {node} is on the roster")),
        Some(node) if !can_follow(node) => {
            Err(format!("{} does not vote, or is a witness, so it cannot be the commander", dictionary.name_of(node)))
        }
        Some(node) => Ok(vec![format!("{name} is transferring leadership to {}", dictionary.name_of(node))]),
        None if dictionary.roster.keys().any(|node| can_follow(*node)) => {
            Ok(vec![format!("{name} is transferring leadership to the most suitable voter")])
        }
        None => Err(format!("only {name} can be the commander: no other drone votes")),
    }
}
