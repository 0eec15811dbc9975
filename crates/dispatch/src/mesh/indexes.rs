//! `MESH INDEXES`, from which the tools copy the definitions of the search indexes.

use keyval_dictionary::indexes::Indexes;
use keyval_messages::client::Reply;

/// For each index: its database, the arguments of its `FT.CREATE`, and its aliases.
pub(super) fn list(indexes: &Indexes) -> Reply {
    let entries = indexes.iter().map(|(database, index)| {
        let arguments = index.arguments.iter().cloned().map(Reply::Bulk).collect();
        let aliases = indexes.aliases_of(database, index).cloned().map(Reply::Bulk).collect();
        Reply::Array(vec![Reply::Integer(database.number() as i64), Reply::Array(arguments), Reply::Array(aliases)])
    });
    Reply::Array(entries.collect())
}
