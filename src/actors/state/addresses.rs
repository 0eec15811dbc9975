//! The addresses of a node's actors, typed by message so that a sender need not import the actor.
//!
//! Client commands and replication frames do not go through these. They use the typed addresses in
//! `store::addresses`.

use actix::Recipient;
use keyval_control::{heartbeat, ownership};
use keyval_store::{router, store};

use crate::actors::runtime::environment::Thread;
use crate::actors::state::messages::{
    Close, HealthCheck, Healthy, JoinRequest, OrderRequest, Query, ReportWanted, RosterChanged, SampleGroups,
    TaskWanted, UsersChanged, VerifyRequest, WorkersChanged,
};

/// The actors that run for the whole life of the process.
pub struct Actors {
    pub heartbeat: Recipient<heartbeat::Input>,
    /// The heartbeat actor, for replies to health checks.
    pub health_reports: Recipient<Healthy>,
    pub ownership: Recipient<ownership::Input>,
    /// The ownership actor, for nodes that ask to join.
    pub joins: Recipient<JoinRequest>,
    /// The ownership actor, for requests to the commander, such as draining a node.
    pub orders: Recipient<OrderRequest>,
    /// The ownership actor, for replica comparisons.
    pub verifications: Recipient<VerifyRequest>,
    /// The ownership actor, for other nodes that ask for a report.
    pub reports: Recipient<ReportWanted>,
    /// The ownership actor, for other nodes that ask to run a task.
    pub tasks: Recipient<TaskWanted>,
    pub link_manager: Recipient<RosterChanged>,
    /// The link manager, for the links of newly active workers.
    pub worker_links: Recipient<WorkersChanged>,
    /// The first worker's router, for the node's own requests.
    pub queries: Recipient<Query>,
    /// The store actors, indexed by worker. The lists below are indexed the same way.
    pub stores: Vec<Recipient<store::Input>>,
    /// The stores, for health checks.
    pub health_checks: Vec<Recipient<HealthCheck>>,
    pub routers: Vec<Recipient<router::Input>>,
    /// The routers, for what their workers know about key groups.
    pub group_samples: Vec<Recipient<SampleGroups>>,
    pub threads: Vec<Thread>,
}

/// The addresses of one worker's gateway, the actor that owns that worker's client sessions.
pub struct GatewayAddress {
    pub close: Recipient<Close>,
    pub users_changed: Recipient<UsersChanged>,
    pub workers_changed: Recipient<WorkersChanged>,
}
