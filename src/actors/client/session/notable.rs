//! Records who has sent a command that operators will ask about: a flush or a pause.

use bytes::Bytes;
use keyval_dispatch::Spec;
use keyval_messages::activity::escape;

use super::Core;
use keyval_dispatch::transaction::Transaction;

/// Call it for each command that has been authorized.
#[inline]
pub(super) fn note(core: &Core, transaction: &Transaction, spec: &Spec, arguments: &[Bytes]) {
    match spec.name {
        "flushall" | "flushdb" => note_flush(core, transaction, spec),
        "client|pause" | "mesh|pause" => core.node.activity.samples.set_pauser(core.statistics.sample(arguments)),
        _ => {}
    }
}

#[cold]
fn note_flush(core: &Core, transaction: &Transaction, spec: &Spec) {
    let database = transaction.selected().unwrap_or(core.connection.database());
    let verb = if transaction.is_open() { "queued" } else { "sent" };
    let name = Some(&core.connection.state.name).filter(|name| !name.is_empty());
    let name = name.map(|name| format!(" named {}", escape(name.as_bytes()))).unwrap_or_default();
    let identity = format!("{name}, as user {}", escape(core.connection.state.user_name()));
    let address = core.client.from;
    core.node.observe_flush(
        &format!("the client {address}{identity}, {verb}"),
        &format!("{}{identity}", address.ip()),
        (spec.name == "flushdb").then_some(database),
    );
}
