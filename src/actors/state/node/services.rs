//! Passes messages from nodes to the services that answer them.

use keyval_messages::monitoring::MonitoringMessage;
use keyval_messages::node::ServiceMessage;
use keyval_types::NodeId;

use super::Node;
use crate::actors::runtime::mailbox::offer;
use crate::actors::runtime::sync::lock;
use crate::actors::state::client_requests::CLIENTS_MESSAGE_ID;
use crate::actors::state::groups::GROUPS_MESSAGE_ID;
use crate::actors::state::messages::ReportWanted;
use crate::actors::state::secrets::SECRETS_MESSAGE_ID;
use crate::actors::state::timeseries::TIMESERIES_MESSAGE_ID;

impl Node {
    /// Returns false if the service has no room for the message.
    pub fn offer_to_service(&self, from: NodeId, message: ServiceMessage) -> bool {
        let ServiceMessage::Monitoring(message) = message;
        match message {
            MonitoringMessage::Observed(_) => false,
            MonitoringMessage::Request { id, request } => {
                offer(&self.actors().reports, ReportWanted { from, id, request })
            }
            MonitoringMessage::Report { id: SECRETS_MESSAGE_ID, json } => self.on_secrets_announced(from, &json),
            MonitoringMessage::Report { id: TIMESERIES_MESSAGE_ID, json } => self.timeseries.offer(from, json),
            MonitoringMessage::Report { id: GROUPS_MESSAGE_ID, json } => self.groups.offer(from, json),
            MonitoringMessage::Report { id: CLIENTS_MESSAGE_ID, json } => self.clients.requests.offer(from, json),
            MonitoringMessage::Report { id, json } => {
                lock(&self.server.reports).remove(&(from, id)).is_some_and(|reply| reply.send(json).is_ok())
            }
        }
    }
}
