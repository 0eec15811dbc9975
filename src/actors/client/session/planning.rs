//! Plans the parsed data commands, all of one batch by one table of key groups: that of the worker's store when the batch began.
//!
//! The pipeline keeps the order of a key's commands by their range. By two tables, one key could have two ranges in one batch.

use std::time::Duration;

use actix::Message;
use keyval_dispatch::view::PortKind;
use keyval_dispatch::{Flags, Plan, Planning, Route, Runs, Spec, Work, errors};
use keyval_engine::commands::{Args, arg_list};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::request::RangeRequest;

use super::Core;
use super::Session;
use super::actor::{Context, Handles};
use super::multi_key;
use crate::actors::runtime::mailbox::deliver;

/// It is time to plan a stale command again. This is a message, not a callback, so that the session resumes reading afterwards.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Replan;

/// Whether a command concerns all keys of a database, like `SCAN` and `FLUSHDB`.
fn is_on_all_keys(spec: &Spec) -> bool {
    matches!(spec.work, Work::Data(Route::Every(_) | Route::Scan, _) | Work::Walk(_))
}

/// Whether the ranges of a command on the cluster port depend on its slots.
fn depends_on_slots(spec: &Spec) -> bool {
    is_on_all_keys(spec)
        || spec.flags.has(Flags::NO_MANDATORY_KEYS)
        || matches!(spec.work, Work::Head(Route::Every(_)) | Work::Data(Route::Slot, _))
}

impl Core {
    /// Updates the connection's snapshot of the mesh, including the key groups. No unanswered command may have been routed by other
    /// groups than those of the store.
    pub(super) fn refresh_for_batch(&mut self) {
        self.connection.refresh(&self.node);
        self.connection.plan_by(self.worker.store().dictionary());
    }

    fn add_planned(&mut self, spec: &'static Spec, arguments: CommandArgsVec) -> Result<(), Reply> {
        let planner = self.connection.planner(&self.node);
        let reach = if is_on_all_keys(spec) { self.connection.reach_of_all_keys() } else { self.connection.reach() };
        let (batch, protocol) = (&mut self.pipeline.batch, self.connection.protocol());
        let seed = || self.node.now().instant.0 ^ (self.worker.waiting.next_ticket() << 32);
        if planner.may_become_stale(spec) {
            let planning = Planning { planner, reach, runs: Runs::of(self.connection.dictionary()) };
            return batch.add_whole(protocol, (spec, arguments), planning, seed());
        }
        match planner.plan_command(spec, arguments, reach)? {
            Plan::One(request) => self.add_request(request),
            Plan::Many(requests, merge) => batch.add_multi_range(protocol, requests, merge),
            Plan::Walk(walk) => batch.walk(protocol, walk, seed()),
            Plan::Connection | Plan::Mesh => unreachable!("what concerns no range was seen to before"),
        }
        Ok(())
    }

    /// Addresses a request to a whole shard, if that saves a coordinator or a round trip.
    pub(super) fn address(&self, request: RangeRequest) -> RangeRequest {
        match self.connection.shards(&self.node) {
            Some(shards) => shards.address(request, self.pipeline.batch.open_shard()),
            None => request,
        }
    }

    /// Adds a single-request command to the batch.
    pub(super) fn add_request(&mut self, request: RangeRequest) {
        let request = self.address(request);
        let locator = self.connection.planner(&self.node).locator();
        let is_confined =
            |script: &RangeRequest| self.connection.is_confined(&self.node, Args(&arg_list(&script.words)), locator);
        let database = self.connection.database();
        self.pipeline.batch.add_request(self.connection.protocol(), request, (database, locator), is_confined);
    }

    pub(super) fn replan_after(&self, pause: Duration) {
        let session = self.address.clone();
        actix_rt::spawn(async move {
            actix_rt::time::sleep(pause).await; // deliberate delay: the key groups may be about to change
            deliver(&session, Replan);
        });
    }
}

impl Session {
    pub(super) fn on_data(&mut self, spec: &'static Spec, mut arguments: CommandArgsVec) {
        self.mark_script(spec, &mut arguments);
        let layout = self.core.connection.layout(&self.core.node);
        self.core.connection.note_use_of(layout.map);
        if multi_key::is_for_series(&self.core, spec, &arguments) {
            return multi_key::add_to_series(&mut self.core, spec, arguments, layout);
        }
        if self.core.connection.port() == PortKind::Cluster && depends_on_slots(spec) {
            if self.core.connection.published.is_none() {
                return self.core.reply(errors::joining());
            }
            self.core.connection.update_coverage(&self.core.node);
        }
        if let Err(reply) = self.core.add_planned(spec, arguments) {
            self.core.reply(reply);
        }
    }
}

impl Handles<Replan> for Session {
    fn handle(&mut self, _: Replan, _context: &mut Context) {
        self.core.refresh_for_batch();
        if self.core.connection.port() == PortKind::Cluster {
            self.core.connection.update_coverage(&self.core.node);
        }
        let planner = self.core.connection.planner(&self.core.node);
        let reach = self.core.connection.reach_of_all_keys();
        let planning = Planning { planner, reach, runs: Runs::of(self.core.connection.dictionary()) };
        self.core.pipeline.replan(planning, self.core.node.now().instant, &self.core.worker.pipelines.borrow());
        self.core.answered = true;
        self.core.advance();
    }
}
