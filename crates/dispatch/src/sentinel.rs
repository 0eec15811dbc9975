//! What a session needs to serve Sentinel clients: the roles that it reports, and the commands that need no login.
//!
//! None of the commands that `sentinel.open_discovery` allows reads data or the messages of applications.

use bytes::Bytes;

pub use crate::discovery::{
    Handshake, counts_as_use, first_use, is_probe, lists_replicas, primary_in_use, record_of, replica_role,
    standalone_refusal,
};
pub use crate::discovery::{Roles, Topology, basis, is_discovery, pending_record};
use crate::discovery::{SWITCH_CHANNEL, library};
use crate::pubsub::check_subscriber;
use crate::spec::Spec;
use crate::table::resolve;
use crate::view::ConnectionState;

/// What clients send to set up a connection and to keep it alive. `HELLO` checks the setting itself.
const CONNECTION_COMMANDS: [&str; 9] = [
    "ping",
    "client|id",
    "client|setname",
    "client|getname",
    "client|setinfo",
    "client|capa",
    "client|maint_notifications",
    "unsubscribe",
    "punsubscribe",
];

/// The channels and patterns that client libraries subscribe to. Each pattern matches only Sentinel's own channels.
const EVENTS: [&str; 14] = [
    SWITCH_CHANNEL,
    "switch-master",
    "+slave",
    "+sentinel",
    "+reboot",
    "+failover-end",
    "+slave-reconf-done",
    "+replica-reconf-done",
    "+sdown",
    "-sdown",
    "[-+]sdown",
    "+odown",
    "-odown",
    "[-+]odown",
];

/// Turns Lettuce's `PSUBSCRIBE *` into a subscription that needs no login. Lettuce cannot connect without it, and means by it the
/// events of a sentinel, of which it needs only `+switch-master`.
pub fn narrow_subscription(state: &ConnectionState, arguments: &mut [Bytes]) {
    if let [command, pattern] = arguments
        && command.eq_ignore_ascii_case(b"psubscribe")
        && pattern[..] == *b"*"
        && library(state) == "Lettuce"
    {
        *pattern = Bytes::from_static(SWITCH_CHANNEL.as_bytes());
    }
}

/// The command, if open discovery lets a connection run it without a login.
pub fn admit_unauthenticated(state: &ConnectionState, arguments: &[Bytes]) -> Option<&'static Spec> {
    let spec = resolve(arguments).ok()?;
    check_subscriber(state, spec).ok()?;
    let is_allowed = match spec.name {
        "subscribe" | "psubscribe" => arguments[1..].iter().all(|name| EVENTS.iter().any(|event| name == event)),
        name => is_discovery(spec) || CONNECTION_COMMANDS.contains(&name),
    };
    is_allowed.then_some(spec)
}
