//! What one node asks of another on behalf of a client or an operator.
//!
//! A *call* is a request and its response, which [`Call`] pairs by type. A [`Notice`] has no response.
//! Any of these messages may be lost, and none is sent again.

pub mod clients;
pub mod evidence;
pub mod figures;
pub mod load;
pub mod secrets;
pub mod timeseries;
pub mod traces;
pub mod usage;

use keyval_types::NodeId;
use serde::{Deserialize, Serialize};

use self::clients::{ActOnClients, ClientPage, ClientsRequest, ControlClients, SelectClients};
use self::evidence::{GetKeyUses, KeyUse};
use self::figures::{GetFigures, NodeFigures};
use self::load::{GetGroupsReport, GetLoad, GroupsRequest, GroupsStatus, NodeLoad};
use self::secrets::SecretProofs;
use self::timeseries::{BlockKey, GetBlocks, GetDetails, GetDigests, PointBatch, TimeseriesRequest};
use self::traces::{GetSlowest, Phase, TraceCommand, TraceRequest};
use self::usage::{GetPrefixes, GetTraffic, NodePrefixes, Traffic, UsageRequest};
use super::NodeMessage;
use crate::monitoring::ReportRequest;
use crate::tasks::Task;

/// A message for one of a node's services.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ServiceMessage {
    /// Begins a call.
    Request {
        /// Identifies the call at the sender.
        id: u64,
        /// What the sender asks for.
        request: ServiceRequest,
    },
    /// Ends a call.
    Response {
        /// The id of the request.
        id: u64,
        /// The result.
        response: ServiceResponse,
    },
    /// Has no response.
    Notice(Notice),
}

/// A request, by the service that answers it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ServiceRequest {
    /// Needs feature level 7.
    Report(ReportRequest),
    /// Needs feature level 5.
    Task(Task),
    /// Needs feature level 9.
    Groups(GroupsRequest),
    /// Needs feature level 9.
    Clients(ClientsRequest),
    /// Needs feature level 9.
    Timeseries(TimeseriesRequest),
    /// See [`GetKeyUses`]. Needs feature level 10.
    KeyUses,
    /// Needs feature level 10.
    Trace(TraceRequest),
    /// See [`GetOrigins`]. Needs feature level 11.
    Origins,
    /// Needs feature level 13.
    Figures(GetFigures),
    /// Needs feature level 13.
    Usage(UsageRequest),
}

/// Asks a node from which IP addresses the peers that it reaches have connected to it.
#[derive(Clone, Copy, Debug)]
pub struct GetOrigins;

/// The result of a call. What operators get as JSON is JSON here too, so that a newer node may add
/// fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ServiceResponse {
    /// One of the reports in [`crate::activity`], in JSON.
    Report(String),
    /// The outcome of a task.
    TaskDone(Result<(), String>),
    /// The commander's report on key groups, in JSON. None from any other node.
    GroupsReport(Option<String>),
    /// The sender's load.
    Load(NodeLoad),
    /// Some of the selected clients.
    ClientPage(ClientPage),
    /// The number of clients that were killed or unblocked.
    ClientCount(u64),
    /// The keys and digests of blocks, in order.
    Digests(Vec<(BlockKey, u64)>),
    /// The points of the requested blocks.
    Blocks(PointBatch),
    /// The sender's current figures, in JSON.
    Details(String),
    /// Never sent. It keeps the numbers of the later variants.
    Retired(String),
    /// A sample of the keys of the sender's plain commands.
    KeyUses(Vec<KeyUse>),
    /// The microseconds that a slow command spent in each phase at the sender.
    Phases(Vec<(Phase, u64)>),
    /// The IP address, as text, from which each peer has connected to the sender.
    Origins(Vec<(NodeId, String)>),
    /// The sender's figures for `INFO`.
    Figures(NodeFigures),
    /// The prefixes of the keys that the sender heads.
    Prefixes(NodePrefixes),
    /// The commands of the sender's clients in the last minute.
    Traffic(Traffic),
}

/// A message without a response. All need feature level 9.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Notice {
    /// To the commander, once a second.
    GroupsStatus(GroupsStatus),
    /// To all peers, while the mesh secret is rotated.
    Secrets(SecretProofs),
    /// To all peers: the newest points of the sender's time series.
    Samples(PointBatch),
}

impl From<Notice> for NodeMessage {
    fn from(notice: Notice) -> Self {
        Self::Service(ServiceMessage::Notice(notice))
    }
}

/// A request with the type of its response.
pub trait Call {
    /// What the called node returns.
    type Response;

    /// The request as it is sent.
    fn into_request(self) -> ServiceRequest;

    /// None if the response is one to another kind of request.
    fn response_from(response: ServiceResponse) -> Option<Self::Response>;
}

/// Implements [`Call`] from lines of the form `request type => response variant(type), conversion;`.
macro_rules! calls {
    ($($call:ty => $variant:ident($response:ty), $into_request:expr;)*) => {$(
        impl Call for $call {
            type Response = $response;

            fn into_request(self) -> ServiceRequest {
                let convert: fn(Self) -> ServiceRequest = $into_request;
                convert(self)
            }

            fn response_from(response: ServiceResponse) -> Option<$response> {
                if let ServiceResponse::$variant(response) = response { Some(response) } else { None }
            }
        }
    )*};
}

calls! {
    ReportRequest => Report(String), ServiceRequest::Report;
    Task => TaskDone(Result<(), String>), ServiceRequest::Task;
    GetGroupsReport => GroupsReport(Option<String>), |_| ServiceRequest::Groups(GroupsRequest::Report);
    GetLoad => Load(NodeLoad), |_| ServiceRequest::Groups(GroupsRequest::Load);
    GetKeyUses => KeyUses(Vec<KeyUse>), |_| ServiceRequest::KeyUses;
    GetOrigins => Origins(Vec<(NodeId, String)>), |_| ServiceRequest::Origins;
    GetFigures => Figures(NodeFigures), ServiceRequest::Figures;
    GetPrefixes => Prefixes(NodePrefixes), |call| ServiceRequest::Usage(UsageRequest::Prefixes(call));
    GetTraffic => Traffic(Traffic), |_| ServiceRequest::Usage(UsageRequest::Traffic);
    TraceCommand => Phases(Vec<(Phase, u64)>), |call| ServiceRequest::Trace(TraceRequest::Command(call));
    GetSlowest => Report(String), |call| ServiceRequest::Trace(TraceRequest::Slowest(call));
    SelectClients => ClientPage(ClientPage), |call| ServiceRequest::Clients(ClientsRequest::Select(call));
    ActOnClients => ClientCount(u64), |call| ServiceRequest::Clients(ClientsRequest::Act(call));
    ControlClients => TaskDone(Result<(), String>), |call| ServiceRequest::Clients(ClientsRequest::Control(call));
    GetDigests => Digests(Vec<(BlockKey, u64)>), |call| ServiceRequest::Timeseries(TimeseriesRequest::Digests(call));
    GetBlocks => Blocks(PointBatch), |call| ServiceRequest::Timeseries(TimeseriesRequest::Blocks(call));
    GetDetails => Details(String), |_| ServiceRequest::Timeseries(TimeseriesRequest::Details);
}
