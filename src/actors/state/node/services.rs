//! Passes messages from nodes to the services that answer them.

use keyval_messages::node::{Notice, ServiceMessage, ServiceRequest, ServiceResponse};
use keyval_types::NodeId;

use super::Node;
use crate::actors::runtime::mailbox::offer;
use crate::actors::state::groups::GroupsInput;
use crate::actors::state::mesh_figures;
use crate::actors::state::messages::{Caller, ReportWanted, TaskWanted};
use crate::actors::state::timeseries::TimeseriesInput;

impl Node {
    /// Returns false if the message was dropped, because its service has no room or its call has ended.
    pub fn offer_to_service(&self, from: NodeId, message: ServiceMessage) -> bool {
        match message {
            ServiceMessage::Request { id, request } => self.offer_request(Caller { node: from, id }, request),
            ServiceMessage::Response { id, response } => self.calls.complete(from, id, response),
            ServiceMessage::Notice(notice) => self.offer_notice(from, notice),
        }
    }

    fn offer_request(&self, caller: Caller, request: ServiceRequest) -> bool {
        match request {
            ServiceRequest::Report(request) => offer(&self.actors().reports, ReportWanted { caller, request }),
            ServiceRequest::Task(task) => offer(&self.actors().tasks, TaskWanted { caller, task }),
            ServiceRequest::Groups(request) => self.groups.offer(GroupsInput::Request(caller, request)),
            ServiceRequest::KeyUses => self.groups.offer(GroupsInput::KeyUsesWanted(caller)),
            ServiceRequest::Trace(request) => self.activity.traces.offer_request(caller, request),
            ServiceRequest::Usage(request) => {
                self.activity.usage_requests.get().is_some_and(|requests| requests.try_send((caller, request)).is_ok())
            }
            ServiceRequest::Clients(request) => self.clients.requests.offer(caller, request),
            ServiceRequest::Timeseries(request) => self.timeseries.offer(TimeseriesInput::Request(caller, request)),
            ServiceRequest::Figures(request) => {
                self.respond(caller, ServiceResponse::Figures(mesh_figures::answer(self, request)));
                true
            }
            ServiceRequest::Origins => {
                self.respond(caller, ServiceResponse::Origins(self.connections.current_origins()));
                true
            }
        }
    }

    fn offer_notice(&self, from: NodeId, notice: Notice) -> bool {
        match notice {
            Notice::GroupsStatus(status) => self.groups.offer(GroupsInput::Status(from, status)),
            Notice::Samples(batch) => self.timeseries.offer(TimeseriesInput::Samples(batch)),
            Notice::Secrets(proofs) => {
                self.on_secrets_announced(from, &proofs);
                true
            }
        }
    }
}
