//! Items that keyval 0.1.0 exported and the server does not use.

use bytes::Bytes;
use keyval_engine::commands::{self, Executed, Txn};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_types::Now;

use super::spec::{Work, keys};
use super::table::resolve;

/// What a data command reads and writes through.
#[deprecated(note = "renamed to `keyval_engine::commands::Txn`")]
pub type Scope<'a> = Txn<'a>;

/// Executes a data command without changing the keyspace. Returns its reply, and its changes for the caller to apply.
///
/// The command runs on a copy: of its keys, or of the whole keyspace if it has no keys or inspects their usage.
#[deprecated(note = "use `keyval_engine::commands::execute`, which copies nothing")]
pub fn execute(keyspace: &Keyspace, now: Now, arguments: &[Bytes]) -> Executed {
    let refused = |reply| Executed { reply, changes: Vec::new() };
    let spec = match resolve(arguments) {
        Ok(spec) if matches!(spec.work, Work::Data(..)) => spec,
        Ok(spec) => return refused(Reply::error(format!("ERR '{}' is not a data command", spec.name))),
        Err(reply) => return refused(reply),
    };
    let mut copy = if spec.keys.first == 1 { Keyspace::new() } else { keyspace.clone() };
    if copy.is_empty() {
        let entries = keys(spec, arguments).filter_map(|key| keyspace.peek(key));
        entries.for_each(|entry| copy.apply(&Change::Put(entry.to_key(), entry.to_value())));
    }
    commands::execute(&mut copy, now, arguments)
}
