//! Operators' changes to a node's roster entry: whether it drains, whether it votes, its weight and its zone.
//!
//! The latest order for each attribute wins. An order is answered once it is committed; the moves that it causes follow later.

use crate::dictionary::{Dictionary, may_assign, part_words};
use crate::election::Published;
use keyval_messages::ownership::{Command, Franchise, Member, Part, Role};
use keyval_types::NodeId;

use super::drain;
use super::roster::{Asker, Reply};
use super::watch::Watch;

/// A requested change to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Want {
    /// Start a drain (true) or cancel it (false).
    Leave(bool),
    /// Promote the node to voter, or demote it.
    Vote(Franchise),
    /// Override the node's weight. None restores its own setting.
    Weigh(Option<u32>),
    /// Override the node's zone. None restores its own setting.
    Zone(Option<String>),
}

impl Want {
    /// Whether the roster already reflects the change.
    fn is_so(&self, member: &Member) -> bool {
        match self {
            Self::Leave(leaves) => member.drains == *leaves,
            Self::Vote(franchise) => member.franchise == *franchise,
            Self::Weigh(weight) => member.part.weight == *weight,
            Self::Zone(zone) => member.part.zone == *zone,
        }
    }

    fn is_about_the_same(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    fn command(&self, member: &Member) -> Command {
        let node = member.node.id;
        match self {
            Self::Leave(drains) => Command::Drain { node, drains: *drains },
            Self::Vote(franchise) => Command::Enfranchise { node, franchise: *franchise },
            Self::Weigh(weight) => Command::Assign { node, part: Part { weight: *weight, ..member.part.clone() } },
            Self::Zone(zone) => Command::Assign { node, part: Part { zone: zone.clone(), ..member.part.clone() } },
        }
    }

    /// Checks the preconditions of a change that is not applied yet.
    fn may_be(&self, member: &Member, published: &Published, watch: &Watch) -> Result<(), String> {
        match self {
            Self::Leave(true) => {
                drain::may_leave(member, &published.dictionary, watch).and_then(|()| may_learn(member, published))
            }
            Self::Leave(false) if drain::is_drained(member, &published.dictionary) => {
                Err(format!("{} holds no more ranges and is leaving; start another node instead", member.node.name))
            }
            Self::Vote(Franchise::Learns) => may_learn(member, published),
            Self::Leave(false) | Self::Vote(_) | Self::Weigh(_) | Self::Zone(_) => self.can_be_agreed(member),
        }
    }

    /// Checks that the dictionary would accept the change. The node's roster entry may have changed since the order arrived.
    fn can_be_agreed(&self, member: &Member) -> Result<(), String> {
        match self {
            Self::Weigh(weight) => may_assign(member, &Part { weight: *weight, ..Part::default() }),
            Self::Zone(zone) => may_assign(member, &Part { zone: zone.clone(), ..Part::default() }),
            Self::Leave(_) | Self::Vote(_) => Ok(()),
        }
    }

    /// Describes the result for the operator.
    fn words(&self, dictionary: &Dictionary, node: NodeId) -> String {
        let name = dictionary.name_of(node);
        match (self, dictionary.member(node)) {
            (Self::Leave(_), _) => drain::words(dictionary, node),
            (_, None) => format!("node {node} is off the roster"),
            (Self::Weigh(_) | Self::Zone(_), Some(member)) => format!("{name} {}", part_words(member)),
            (Self::Vote(_), Some(member)) => match member.franchise {
                Franchise::Votes => format!("{name} becomes a voter as soon as it is reachable and has the whole log"),
                Franchise::Learns => format!("{name} does not vote; it keeps receiving the log as a learner"),
                Franchise::Any => format!("{name} votes if the mesh needs another voter"),
            },
        }
    }
}

/// Checks that a node may stop voting: another voter that can be the commander must remain.
fn may_learn(member: &Member, published: &Published) -> Result<(), String> {
    let (node, name) = (member.node.id, &member.node.name);
    let can_rule = |other: &NodeId| {
        let other = published.dictionary.member(*other).filter(|other| other.node.id != node);
        other.is_some_and(|it| it.node.role == Role::Drone && !it.drains && it.franchise != Franchise::Learns)
    };
    if !published.seats.votes(node) || published.seats.voters.iter().any(can_rule) {
        return Ok(());
    }
    Err(format!("{name} is the only voter that can be the commander; promote another drone first"))
}

/// The changes that are not committed yet.
#[derive(Debug, Default)]
pub(super) struct Wishes {
    list: Vec<Wish>,
}

#[derive(Debug)]
struct Wish {
    node: NodeId,
    want: Want,
    askers: Vec<Asker>,
}

impl Wishes {
    /// Queues a change; `is_first` is false for a duplicate order. Returns the answer if it is known at once.
    pub fn hear(
        &mut self,
        asker: Asker,
        is_first: bool,
        (node, want): (NodeId, Want),
        published: &Published,
        watch: &Watch,
    ) -> Option<Reply> {
        let dictionary = &published.dictionary;
        let Some(member) = dictionary.member(node) else {
            let is_over = want == Want::Leave(true) && dictionary.gone.contains_key(&node);
            let over = || vec![format!("node {node} is off the roster already")];
            return Some((asker, if is_over { Ok(over()) } else { Err(format!("no node {node} is on the roster")) }));
        };
        if !want.is_so(member)
            && let Err(why) = want.may_be(member, published, watch)
        {
            return Some((asker, Err(why)));
        }
        let known = self.list.iter().position(|wish| wish.node == node && wish.want.is_about_the_same(&want));
        if known.is_none() && !is_first {
            // The answer was lost. Do not queue the order again, because it could undo a later one.
            return Some((asker, Ok(vec![want.words(dictionary, node)])));
        }
        let place = known.unwrap_or_else(|| {
            self.list.push(Wish { node, want: want.clone(), askers: Vec::new() });
            self.list.len() - 1
        });
        let wish = &mut self.list[place];
        if is_first {
            wish.want = want;
        }
        if !wish.askers.contains(&asker) {
            wish.askers.push(asker);
        }
        None
    }

    /// Removes the changes that are committed or have become impossible, and returns their answers.
    pub fn settle(&mut self, dictionary: &Dictionary) -> Vec<Reply> {
        let is_settled = |wish: &mut Wish| {
            let member = dictionary.member(wish.node);
            member.is_none_or(|member| wish.want.is_so(member) || wish.want.can_be_agreed(member).is_err())
        };
        let settled = self.list.extract_if(.., is_settled);
        let answers = settled.flat_map(|wish| {
            let differs = dictionary.member(wish.node).filter(|member| !wish.want.is_so(member));
            let refused = differs.and_then(|member| wish.want.can_be_agreed(member).err());
            let result = refused.map_or_else(|| Ok(vec![wish.want.words(dictionary, wish.node)]), Err);
            wish.askers.into_iter().map(move |asker| (asker, result.clone()))
        });
        answers.collect()
    }

    /// The command to propose next.
    pub fn next(&self, dictionary: &Dictionary) -> Option<Command> {
        self.list.iter().find_map(|wish| {
            let member = dictionary.member(wish.node).filter(|member| !wish.want.is_so(member))?;
            wish.want.can_be_agreed(member).ok().map(|()| wish.want.command(member))
        })
    }
}
