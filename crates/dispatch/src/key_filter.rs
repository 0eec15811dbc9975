//! Filters the replies that list keys, for a restricted user.

use std::sync::Arc;

use keyval_acl::User;
use keyval_engine::commands::visibility::{filter_keys, needs_filter};
use keyval_messages::client::Reply;
use keyval_types::Database;

use crate::spec::Spec;
use crate::transaction::Transaction;

/// Removes the keys that a user has no access to from the heads' replies to one command.
#[derive(Debug)]
pub struct KeyFilter {
    user: Arc<User>,
    /// The database of each command that lists keys. In a transaction, also its index in the head's reply.
    listings: Vec<(Option<usize>, Database)>,
}

impl KeyFilter {
    /// The filter for a command that is about to run, if it needs one. For `EXEC`, the transaction must still be open.
    pub fn new(user: &Arc<User>, spec: &Spec, database: Database, transaction: &Transaction) -> Option<Self> {
        let mut listings = Vec::new();
        if spec.name == "exec" {
            for (index, (spec, database)) in transaction.data_commands(database).enumerate() {
                listings.extend(needs_filter(user, spec.name, database).then_some((Some(index), database)));
            }
        } else if !transaction.is_open() && needs_filter(user, spec.name, database) {
            listings.push((None, database));
        }
        (!listings.is_empty()).then(|| Self { user: user.clone(), listings })
    }

    /// Filters the reply to one of the command's requests.
    pub fn apply(&self, reply: &mut Reply) {
        for (index, database) in &self.listings {
            let listing = match (index, &mut *reply) {
                (None, reply) => Some(reply),
                (Some(index), Reply::Array(replies)) => replies.get_mut(*index),
                (Some(_), _) => None,
            };
            if let Some(listing) = listing {
                filter_keys(&self.user, *database, listing);
            }
        }
    }
}
