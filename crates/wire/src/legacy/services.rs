//! The messages of a node's services.
//!
//! Tasks and the requests for reports have released messages of their own. Any other request or
//! notice is the JSON of a `Report` whose id is reserved for its service. Its response is the JSON of
//! a `Report` with the id of the call, and only the request tells its type.
//!
//! The JSON has the field names of the payload types, which the tests pin.

use keyval_messages::monitoring::MonitoringMessage;
use keyval_messages::node::clients::ClientsRequest;
use keyval_messages::node::load::{GroupsRequest, GroupsStatus};
use keyval_messages::node::timeseries::{PointBatch, TimeseriesRequest};
use keyval_messages::node::{Notice, ServiceMessage, ServiceRequest, ServiceResponse};
use keyval_messages::ownership::OwnershipMessage;
use keyval_messages::peer::PeerMessage;
use serde::Deserialize;
use serde::de::DeserializeOwned;

// The ids of calls start from the clock, and stay far below these.
const GROUPS_ID: u64 = u64::MAX;
const CLIENTS_ID: u64 = u64::MAX - 16;
const SECRETS_ID: u64 = u64::MAX - 53;
const TIMESERIES_ID: u64 = u64::MAX - 600;

#[derive(Deserialize)]
enum GroupsJson {
    Status(GroupsStatus),
    Ask { id: u64, question: GroupsQuestion },
}

#[derive(Deserialize)]
enum GroupsQuestion {
    Groups,
    Load,
}

#[derive(Deserialize)]
enum TimeseriesJson {
    Sampled(PointBatch),
    Ask { id: u64, question: TimeseriesRequest },
}

pub(super) fn is_service(message: &PeerMessage) -> bool {
    matches!(
        message,
        PeerMessage::Monitoring(MonitoringMessage::Request { .. } | MonitoringMessage::Report { .. })
            | PeerMessage::Ownership(OwnershipMessage::Task { .. } | OwnershipMessage::TaskDone { .. })
    )
}

pub(super) fn decode(message: PeerMessage) -> Option<ServiceMessage> {
    match message {
        PeerMessage::Monitoring(MonitoringMessage::Request { id, request }) => {
            Some(ServiceMessage::Request { id, request: ServiceRequest::Report(request) })
        }
        PeerMessage::Monitoring(MonitoringMessage::Report { id, json }) => decode_report(id, json),
        PeerMessage::Ownership(OwnershipMessage::Task { id, task }) => {
            Some(ServiceMessage::Request { id, request: ServiceRequest::Task(task) })
        }
        PeerMessage::Ownership(OwnershipMessage::TaskDone { id, result }) => {
            Some(ServiceMessage::Response { id, response: ServiceResponse::TaskDone(result) })
        }
        _ => None,
    }
}

fn decode_report(id: u64, json: String) -> Option<ServiceMessage> {
    Some(match id {
        GROUPS_ID => match parse(&json)? {
            GroupsJson::Status(status) => ServiceMessage::Notice(Notice::GroupsStatus(status)),
            GroupsJson::Ask { id, question } => {
                let request = match question {
                    GroupsQuestion::Groups => GroupsRequest::Report,
                    GroupsQuestion::Load => GroupsRequest::Load,
                };
                ServiceMessage::Request { id, request: ServiceRequest::Groups(request) }
            }
        },
        CLIENTS_ID => {
            let (id, request) = parse(&json)?;
            ServiceMessage::Request { id, request: ServiceRequest::Clients(request) }
        }
        SECRETS_ID => ServiceMessage::Notice(Notice::Secrets(parse(&json)?)),
        TIMESERIES_ID => match parse(&json)? {
            TimeseriesJson::Sampled(batch) => ServiceMessage::Notice(Notice::Samples(batch)),
            TimeseriesJson::Ask { id, question } => {
                ServiceMessage::Request { id, request: ServiceRequest::Timeseries(question) }
            }
        },
        id => ServiceMessage::Response { id, response: ServiceResponse::Undecoded(json) },
    })
}

/// The function that decodes a [`ServiceResponse::Undecoded`] to this request. It returns None if the
/// response is malformed.
pub fn response_decoder(request: &ServiceRequest) -> fn(String) -> Option<ServiceResponse> {
    match request {
        ServiceRequest::Report(_) => |json| Some(ServiceResponse::Report(json)),
        // Their responses have messages of their own.
        ServiceRequest::Task(_)
        | ServiceRequest::KeyUses
        | ServiceRequest::Origins
        | ServiceRequest::Figures(_)
        | ServiceRequest::Usage(_) => |_| None,
        // Only the report has a legacy form.
        ServiceRequest::Trace(_) => |json| Some(ServiceResponse::Report(json)),
        ServiceRequest::Groups(GroupsRequest::Report) => {
            |json| Some(ServiceResponse::GroupsReport((json != "null").then_some(json)))
        }
        ServiceRequest::Groups(GroupsRequest::Load) => |json| parse(&json).map(ServiceResponse::Load),
        ServiceRequest::Clients(ClientsRequest::Select(_)) => |json| parse(&json).map(ServiceResponse::ClientPage),
        ServiceRequest::Clients(ClientsRequest::Act(_)) => |json| parse(&json).map(ServiceResponse::ClientCount),
        ServiceRequest::Timeseries(TimeseriesRequest::Digests(_)) => |json| parse(&json).map(ServiceResponse::Digests),
        ServiceRequest::Timeseries(TimeseriesRequest::Blocks(_)) => |json| parse(&json).map(ServiceResponse::Blocks),
        ServiceRequest::Timeseries(TimeseriesRequest::Details) => |json| Some(ServiceResponse::Details(json)),
    }
}

fn parse<T: DeserializeOwned>(json: &str) -> Option<T> {
    serde_json::from_str(json).ok()
}

#[cfg(test)]
mod tests;
