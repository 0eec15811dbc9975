//! The released types and functions that hold requests, which are in the forms of feature level 9.

use keyval_control::election::Published;
use keyval_messages::client::{CommandArgsVec, Reply, Request};
use keyval_types::NodeId;
use keyval_wire::legacy::requests::{decode_response, encode_request, encode_requests};

use crate::blocking::{self, BlockingCommand, Interruption};
use crate::database::{self, Layout, Planner};
use crate::fan_out::Reach;
use crate::key_walk::{self, KeyWalk};
use crate::keyspace_census;
use crate::merge::Merge;
use crate::plan::{self, Plan as CurrentPlan};
use crate::runs::Runs;
use crate::spec::Spec;

#[derive(Clone, Debug, PartialEq)]
pub enum Plan {
    Connection,
    Mesh,
    One(Request),
    Many(Vec<Request>, Merge),
    Walk(Box<KeyWalk>),
}

impl From<CurrentPlan> for Plan {
    fn from(plan: CurrentPlan) -> Self {
        match plan {
            CurrentPlan::Connection => Self::Connection,
            CurrentPlan::Mesh => Self::Mesh,
            CurrentPlan::One(request) => Self::One(encode_request(request)),
            CurrentPlan::Many(requests, merge) => Self::Many(encode_requests(requests), merge),
            CurrentPlan::Walk(walk) => Self::Walk(walk),
        }
    }
}

/// # Errors
/// The error reply, if the command cannot be run.
pub fn plan(spec: &Spec, arguments: CommandArgsVec, ranges: usize, reach: Reach<'_>) -> Result<Plan, Reply> {
    plan::plan(spec, arguments, ranges, reach).map(Plan::from)
}

/// # Errors
/// The error reply, if the command cannot be run.
pub fn plan_in(spec: &Spec, arguments: CommandArgsVec, layout: Layout, reach: Reach<'_>) -> Result<Plan, Reply> {
    database::plan_in(spec, arguments, layout, reach).map(Plan::from)
}

impl Planner<'_> {
    /// # Errors
    /// The error reply, if the command cannot be run.
    pub fn plan(self, spec: &Spec, arguments: CommandArgsVec, reach: Reach<'_>) -> Result<Plan, Reply> {
        self.plan_command(spec, arguments, reach).map(Plan::from)
    }
}

#[derive(Debug, PartialEq)]
pub enum Step {
    Send(Vec<Request>),
    Reply(Reply),
}

impl From<key_walk::Step> for Step {
    fn from(step: key_walk::Step) -> Self {
        match step {
            key_walk::Step::Send(requests) => Self::Send(encode_requests(requests)),
            key_walk::Step::Reply(reply) => Self::Reply(reply),
        }
    }
}

impl KeyWalk {
    pub fn start(&mut self, seed: u64) -> Step {
        self.begin(seed).into()
    }

    pub fn step(&mut self, replies: Vec<Reply>) -> Step {
        self.advance(replies).into()
    }
}

pub fn requests(published: &Published, head: Option<NodeId>, commander_lease_expired: bool) -> Vec<Request> {
    encode_requests(keyspace_census::requests(published, head, commander_lease_expired, Runs::NONE))
}

#[derive(Clone, Debug)]
pub enum Input {
    Timer,
    Reply(Reply),
    Interrupt(Interruption),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    Send { request: Request, may_redirect: bool },
    Notify(Request),
    Withdraw,
    Finish(Option<Reply>),
}

impl From<Input> for blocking::Input {
    fn from(input: Input) -> Self {
        match input {
            Input::Timer => Self::Timer,
            Input::Reply(reply) => Self::Reply(decode_response(reply)),
            Input::Interrupt(interruption) => Self::Interrupt(interruption),
        }
    }
}

impl From<blocking::Effect> for Effect {
    fn from(effect: blocking::Effect) -> Self {
        match effect {
            blocking::Effect::Send { request, may_redirect } => {
                Self::Send { request: encode_request(request), may_redirect }
            }
            blocking::Effect::Notify(request) => Self::Notify(encode_request(request)),
            blocking::Effect::Withdraw => Self::Withdraw,
            blocking::Effect::Finish(reply) => Self::Finish(reply),
        }
    }
}

keyval_control::released_machine!(BlockingCommand, Input, Effect);

impl BlockingCommand {
    pub fn abandon(&self) -> Vec<Effect> {
        self.on_close().into_iter().map(Effect::from).collect()
    }
}
