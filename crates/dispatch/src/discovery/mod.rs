//! `SENTINEL`: the discovery commands, with which a Sentinel client finds a healthy node.
//!
//! Every client port accepts every key, so any healthy drone can play the primary of any service. The other healthy drones are shown as
//! its replicas, and as sentinels. The reply fields are those of `valkey-server --sentinel`.

mod events;
mod handshake;
mod roles;
mod table;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use keyval_dictionary::Published;
pub(super) use keyval_engine::commands::permissions::SWITCH_CHANNEL;
use keyval_messages::client::Reply;
use keyval_messages::ownership::Member;
use keyval_types::{MeshId, NodeId};

pub use events::Topology;
pub(crate) use handshake::library;
pub use handshake::{Handshake, counts_as_use, is_go_redis_probe, is_probe, reads_search_arrays, standalone_refusal};
pub use roles::{Roles, basis, first_use, pending_record, primary_in_use, record_of};
pub(super) use table::COMMANDS;
pub use table::{is_discovery, lists_replicas};

use super::action::{CommandOutcome, ServerAction};
use super::cluster::{host_and_port, node_hex};
use super::view::View;

/// Whether `sentinel.open_discovery` is set.
pub(crate) fn is_open(view: &View) -> bool {
    view.me.settings.get("sentinel.open_discovery").is_some_and(|value| value == "true")
}

/// The names of `sentinel.names`.
fn service_names(view: &View) -> impl Iterator<Item = &str> {
    let names = view.me.settings.get("sentinel.names").map_or("", String::as_str);
    names.split(',').filter(|name| !name.is_empty())
}

/// The reply to `ROLE` on node `me`, if Sentinel clients are given that node as a replica. Many of them check the role of a node before
/// they use it. In a mesh that has never had such a client, every node is a primary.
pub fn replica_role(published: &Published, me: NodeId) -> Option<Reply> {
    let roles = Roles::of(published, me).filter(|_| roles::is_in_use(published))?;
    let (host, port) = endpoint(roles.primary);
    roles.replicas.iter().any(|replica| replica.node.id == me).then(|| {
        let (port, offset) = (Reply::Integer(port.into()), Reply::Integer(0));
        Reply::Array(vec![Reply::text("slave"), Reply::text(host), port, Reply::text("connected"), offset])
    })
}

fn endpoint(member: &Member) -> (&str, u16) {
    host_and_port(&member.node.addresses.client).unwrap_or_default()
}

type Fields = Vec<(&'static str, String)>;

/// Builds the replies of a node that can name a primary.
struct Report<'a> {
    view: &'a View,
    published: &'a Published,
    roles: Roles<'a>,
}

impl<'a> Report<'a> {
    fn of(view: &'a View) -> Option<Self> {
        let published = view.published.as_deref()?;
        Some(Self { view, published, roles: Roles::of(published, view.me.node)? })
    }

    fn address(&self) -> Reply {
        let (host, port) = endpoint(self.roles.primary);
        Reply::Array(vec![Reply::text(host), Reply::text(port.to_string())])
    }

    fn primary(&self, service: &[u8]) -> Reply {
        let mut fields = self.server_fields(self.roles.primary, "master");
        fields.extend([
            ("config-epoch", "0".into()),
            ("num-slaves", self.roles.replicas.len().to_string()),
            ("num-other-sentinels", self.other_sentinels().count().to_string()),
            ("quorum", (self.published.seats.voters.len() / 2 + 1).to_string()),
            ("failover-timeout", (self.failure_timeout() * 4).as_millis().to_string()),
            ("parallel-syncs", "1".into()),
        ]);
        entry(Bytes::copy_from_slice(service), fields)
    }

    fn replicas(&self) -> Vec<Reply> {
        let (host, port) = endpoint(self.roles.primary);
        let describe = |replica: &&Member| {
            let mut fields = self.server_fields(replica, "slave");
            fields.extend([
                ("master-link-down-time", "0".into()),
                ("master-link-status", "ok".into()),
                ("master-host", host.into()),
                ("master-port", port.to_string()),
                ("slave-priority", "100".into()),
                ("slave-repl-offset", "0".into()),
                ("replica-announced", "1".into()),
            ]);
            entry(replica.node.addresses.client.clone().into(), fields)
        };
        self.roles.replicas.iter().map(describe).collect()
    }

    fn sentinels(&self) -> Vec<Reply> {
        let describe = |sentinel: &Member| {
            let mut fields = self.common_fields(sentinel, "sentinel");
            fields.extend([
                ("last-hello-message", "0".into()),
                ("voted-leader", "?".into()),
                ("voted-leader-epoch", "0".into()),
            ]);
            entry(self.run_id(sentinel).into(), fields)
        };
        self.other_sentinels().map(describe).collect()
    }

    fn quorum(&self) -> Reply {
        let count = self.other_sentinels().count() + 1;
        Reply::Simple(format!("OK {count} usable Sentinels. Quorum and failover authorization can be reached").into())
    }

    fn other_sentinels(&self) -> impl Iterator<Item = &Member> {
        let all = std::iter::once(self.roles.primary).chain(self.roles.replicas.iter().copied());
        all.filter(|member| member.node.id != self.view.me.node)
    }

    fn server_fields(&self, member: &Member, role: &str) -> Fields {
        let mut fields = self.common_fields(member, role);
        fields.extend([
            ("info-refresh", "0".into()),
            ("role-reported", role.into()),
            ("role-reported-time", "0".into()),
        ]);
        fields
    }

    fn common_fields(&self, member: &Member, flags: &str) -> Fields {
        let (host, port) = endpoint(member);
        vec![
            ("ip", host.into()),
            ("port", port.to_string()),
            ("runid", self.run_id(member)),
            ("flags", flags.into()),
            ("link-pending-commands", "0".into()),
            ("link-refcount", "1".into()),
            ("last-ping-sent", "0".into()),
            ("last-ok-ping-reply", "0".into()),
            ("last-ping-reply", "0".into()),
            ("down-after-milliseconds", self.failure_timeout().as_millis().to_string()),
        ]
    }

    fn run_id(&self, member: &Member) -> String {
        node_hex(self.published.dictionary.mesh, member.node.id)
    }

    fn failure_timeout(&self) -> Duration {
        self.published.dictionary.settings.timing.failure_timeout
    }
}

fn entry(name: Bytes, fields: Fields) -> Reply {
    let fields = fields.into_iter().map(|(field, value)| (Reply::text(field), Reply::text(value)));
    Reply::Map(std::iter::once((Reply::text("name"), Reply::Bulk(name))).chain(fields).collect())
}

// A node that cannot name a primary replies as a Sentinel that does not know the service, which sends clients to their next sentinel.

fn primary_address(view: &View) -> Reply {
    Report::of(view).map_or(Reply::NullArray, |report| report.address())
}

fn primary(view: &View, service: &[u8]) -> Reply {
    let unknown = || Reply::error("ERR No such master with that name: this node sees no healthy mesh; ask another");
    Report::of(view).map_or_else(unknown, |report| report.primary(service))
}

fn primaries(view: &View) -> Reply {
    list(view, |report| service_names(view).map(|name| report.primary(name.as_bytes())).collect())
}

fn list(view: &View, entries: impl FnOnce(&Report<'_>) -> Vec<Reply>) -> Reply {
    Reply::Array(Report::of(view).map(|report| entries(&report)).unwrap_or_default())
}

fn fail_over(view: &View) -> CommandOutcome {
    let action = Report::of(view).and_then(|Report { published, roles, .. }| {
        Some(ServerAction::FailOver(roles.primary.node.id, roles::failover(published, &roles)?))
    });
    match action {
        Some(action) => action.then(Reply::ok()),
        None => Reply::error("NOGOODSLAVE No suitable replica to promote").into(),
    }
}

fn check_quorum(view: &View) -> Reply {
    let failed = || Reply::error("NOQUORUM this node reaches no majority of the voters, or no healthy drone");
    Report::of(view).map_or_else(failed, |report| report.quorum())
}

fn own_id(view: &View) -> Reply {
    Reply::text(node_hex(view.mesh().unwrap_or(MeshId(0)), view.me.node))
}
