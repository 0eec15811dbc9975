//! The dictionary is well formed: every range has a chain of distinct nodes that are on the roster or known to be dead. At most one
//! replica is loading, and it is last.

use std::collections::BTreeSet;

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_dictionary::Dictionary;
use keyval_messages::ownership::{Chain, Replica};
use keyval_types::Version;

/// Checks that every range has a valid chain in every version of the dictionary.
#[derive(Debug, Default)]
pub struct ValidChains {
    checked: Version,
}

impl Checker for ValidChains {
    fn name(&self) -> &'static str {
        "complete"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let Fact::Published { published, .. } = fact else { return Ok(()) };
        let dictionary = &published.dictionary;
        if dictionary.version <= self.checked {
            return Ok(());
        }
        self.checked = dictionary.version;
        check_dictionary(dictionary).map_err(|what| format!("version {}: {what}", dictionary.version))
    }
}

fn check_dictionary(dictionary: &Dictionary) -> Result<(), String> {
    let for_groups = dictionary.ranges().filter(|(range, _)| dictionary.is_group_range(*range)).count();
    if dictionary.chains.len() != dictionary.sharded_ranges() + dictionary.pinned().count() + for_groups {
        return Err(format!("{} chains for {} ranges", dictionary.chains.len(), dictionary.settings.ranges));
    }
    for (range, chain) in dictionary.ranges() {
        check_chain(dictionary, chain).map_err(|what| format!("range {range}: {what} in {chain:?}"))?;
    }
    Ok(())
}

fn check_chain(dictionary: &Dictionary, chain: &Chain) -> Result<(), String> {
    let nodes: BTreeSet<_> = chain.holders.iter().map(|replica| replica.node).collect();
    if chain.holders.is_empty() {
        return Err("no replica".into());
    }
    if nodes.len() != chain.holders.len() {
        return Err("one node twice".into());
    }
    // A node that was removed from the roster may stay in a chain until the range is restarted without it.
    let is_dead =
        |replica: &Replica| dictionary.gone.get(&replica.node).is_some_and(|it| replica.incarnation <= it.incarnation);
    let known = |replica: &Replica| dictionary.roster.contains_key(&replica.node) || is_dead(replica);
    if let Some(unknown) = chain.holders.iter().find(|replica| !known(replica)) {
        return Err(format!("{:?}, which is not on the roster,", unknown.node));
    }
    let loading = chain.holders.iter().position(|replica| !replica.state.serves());
    if loading.is_some_and(|index| index + 1 != chain.holders.len()) {
        return Err("a loading replica that is not last".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::same_dictionary::tests::dictionary;
    use super::*;
    use keyval_messages::ownership::ReplicaState;
    use keyval_types::NodeId;

    #[test]
    fn invalid_chains_are_found() {
        let broken: [fn(&mut Chain); 4] = [
            |chain| chain.holders.clear(),
            |chain| chain.holders.push(chain.holders[0]),
            |chain| chain.holders[0].node = NodeId(77),
            |chain| {
                let mut first = chain.holders[0];
                first.state = ReplicaState::Loading;
                first.node = NodeId(2);
                chain.holders.insert(0, first);
            },
        ];
        assert_eq!(check_dictionary(&dictionary(2)), Ok(()));
        for breaking in broken {
            let mut dictionary = dictionary(2);
            breaking(std::sync::Arc::make_mut(&mut dictionary.chains[3]));
            assert!(check_dictionary(&dictionary).unwrap_err().contains("range 3"));
        }
    }
}
