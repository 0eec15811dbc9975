//! Has the heads turn the `$` and `+` of an `XREAD` into IDs, without locks.
//!
//! An ID must be read after its command has arrived. So clients with the same command that arrive while a query is under way share
//! the next one.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_engine::commands::blocking::BlockingReply;
use keyval_engine::commands::cross_range::with_keys;
use keyval_engine::commands::{Args, Call, arg_list};
use keyval_messages::request::BlockingStep;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::{Rejection, Response};
use keyval_types::Address;

use super::Arrival;
use crate::coordinator::links::{Links, Purpose};

/// The address, which has the database, and the arguments of an `XREAD`.
type Command = (Address, Vec<Bytes>);

#[derive(Clone, Debug)]
pub(super) enum Resolution {
    /// The command with IDs only.
    Resolved(Vec<Bytes>),
    /// A key holds no stream, which a try of the command will report.
    Invalid,
    /// A key is moving, and must be pulled before its head can tell.
    Relocated,
    Failed(Response),
}

#[derive(Debug, Default)]
pub(super) struct Positions {
    queries: BTreeMap<u64, Query>,
    /// For each command with a query under way, the clients that have arrived since.
    next: BTreeMap<Command, Vec<Arrival>>,
}

#[derive(Debug)]
struct Query {
    command: Command,
    clients: Vec<Arrival>,
    /// The number of streams. Each is sent a `Join`, which reports its ID, and a `Leave`.
    streams: usize,
    outstanding: usize,
    resolution: Resolution,
}

impl Positions {
    pub fn resolve(&mut self, arrival: Arrival, request: &RangeRequest, links: &mut Links) {
        let command = (request.to, request.words.to_vec());
        match self.next.get_mut(&command) {
            Some(clients) => clients.push(arrival),
            None => self.ask(command, vec![arrival], links),
        }
    }

    fn ask(&mut self, command: Command, clients: Vec<Arrival>, links: &mut Links) {
        let number = links.next_own_id();
        let mut requests = Vec::new();
        let arguments = command.1.clone();
        let args = arg_list(&arguments);
        let call = Call::new(Args(&args)).expect("it is a valid XREAD");
        for (stream, key) in call.keys().enumerate() {
            let range = links.locator(command.0).range_of(key);
            let owner = links.next_own_id();
            let waiter = links.own_waiter(owner);
            requests.push(RangeRequest::join(range, waiter, with_keys(call, stream..stream + 1).into()));
            requests.push(RangeRequest::blocking(range, waiter, BlockingStep::Leave));
        }
        let streams = call.keys().count();
        links.submit(Purpose::Positions(number), requests);
        self.next.insert(command.clone(), Vec::new());
        let resolution = Resolution::Resolved(arguments.clone());
        self.queries.insert(number, Query { command, clients, streams, outstanding: streams, resolution });
    }

    /// Returns the result and its clients once all heads have replied.
    pub fn on_reply(
        &mut self,
        (number, place): (u64, u32),
        reply: Response,
        links: &mut Links,
    ) -> Option<(Resolution, Vec<Arrival>)> {
        let is_join = place.is_multiple_of(2);
        let query = self.queries.get_mut(&number).filter(|_| is_join)?;
        query.note(place as usize / 2, reply);
        if query.outstanding > 0 {
            return None;
        }
        let Query { command, clients, resolution, .. } = self.queries.remove(&number)?;
        if let Some(next) = self.next.remove(&command).filter(|next| !next.is_empty()) {
            self.ask(command, next, links);
        }
        Some((resolution, clients))
    }
}

impl Query {
    fn note(&mut self, stream: usize, reply: Response) {
        self.outstanding -= 1;
        let Resolution::Resolved(arguments) = &mut self.resolution else { return };
        let reply = match reply {
            Response::Reply(reply) => reply,
            Response::Rejected(Rejection::Relocated) => return self.resolution = Resolution::Relocated,
            rejected => return self.resolution = Resolution::Failed(rejected),
        };
        match reply.into() {
            BlockingReply::Blocked(mut ids) if ids.len() == 1 => {
                let first_id = arguments.len() - self.streams;
                arguments[first_id + stream] = ids.remove(0);
            }
            BlockingReply::Result(error) => self.resolution = Resolution::Failed(error.into()),
            _ => self.resolution = Resolution::Invalid,
        }
    }
}
