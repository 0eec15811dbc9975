//! An archived copy whose last write is also that of its replica must have the same keys and collection elements, including the
//! elements of deleted collections that are not freed yet.

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_engine::keyspace::Keyspace;

/// Checks that an archived copy equals the replica in memory whenever both have the same last write.
#[derive(Debug, Default)]
pub struct Archives;

impl Checker for Archives {
    fn name(&self) -> &'static str {
        "archives"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let Fact::Replica { node, range, keyspace, archived: Some(archived) } = fact else { return Ok(()) };
        let summary = |keyspace: &Keyspace| (keyspace.len(), keyspace.element_count(), keyspace.digest());
        let (in_memory, archived) = (summary(keyspace), summary(archived));
        if in_memory == archived {
            return Ok(());
        }
        Err(format!(
            "range {range} at {node:?} has (keys, elements, digest) {in_memory:?}, but its archive has {archived:?}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyval_messages::chain::{Change, Value};
    use keyval_types::{NodeId, RangeId};

    #[test]
    fn an_archive_with_other_contents_is_found() {
        let keyspace = |data: &'static str| {
            let mut keyspace = Keyspace::new();
            keyspace.apply(&Change::Put("key".into(), Value { data: data.into(), expires_ms: None }));
            keyspace
        };
        let check = |archived| {
            let (node, range) = (NodeId(1), RangeId(0));
            let fact = Fact::Replica { node, range, keyspace: &keyspace("new"), archived: Some(&keyspace(archived)) };
            Archives.observe(Time(0), &fact)
        };
        assert_eq!(check("new"), Ok(()));
        assert!(check("old").unwrap_err().contains("but its archive has"));
    }
}
