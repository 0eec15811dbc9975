//! Serving replicas whose last write is the same have the same data, as compared by digest. So an epoch and a sequence number identify
//! one write, and that write has the same effect everywhere. When the mesh is idle, all serving replicas must also have the same last
//! write, and know that it is fully replicated.

use std::collections::BTreeMap;

use super::{Checker, Fact, ReplicaView, View};
use crate::clock::Time;
use keyval_messages::ownership::Chain;
use keyval_types::{Generation, Stamp};

/// Checks that replicas with the same last write are equal, and that the serving replicas of an idle mesh have converged.
#[derive(Debug, Default)]
pub struct EqualReplicas;

impl Checker for EqualReplicas {
    fn name(&self) -> &'static str {
        "equal_copies"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Sample(views) if views.iter().any(|view| !view.copies.is_empty()) => {
                find_fork(views).map_or(Ok(()), Err)
            }
            Fact::Quiet(views) => find_fork(views).or_else(|| find_divergence(views)).map_or(Ok(()), Err),
            _ => Ok(()),
        }
    }
}

/// Describes a range with two serving replicas that end with the same write but have different data, if there is one.
fn find_fork(views: &[View]) -> Option<String> {
    find_in_any_chain(views, |chain, copies| {
        let mut seen: BTreeMap<(Generation, Stamp), &ReplicaView> = BTreeMap::new();
        chain.serving().find_map(|replica| {
            let copy = copies.iter().find(|copy| copy.node == replica.node && copy.life == replica.incarnation)?;
            let progress = copy.progress?;
            let first = seen.entry((progress.generation, progress.applied)).or_insert(copy);
            let (one, other) = (first.node, copy.node);
            (first.digest != copy.digest).then(|| format!("{one:?} and {other:?} fork at {}", progress.applied))
        })
    })
}

/// Describes a range whose serving replicas have not converged, if there is one.
pub fn find_divergence(views: &[View]) -> Option<String> {
    find_in_any_chain(views, describe_difference)
}

fn find_in_any_chain(views: &[View], wrong: impl Fn(&Chain, &[ReplicaView]) -> Option<String>) -> Option<String> {
    let newest = views.iter().filter_map(|view| view.published.as_ref()).max_by_key(|it| it.dictionary.version)?;
    newest.dictionary.ranges().find_map(|(range, chain)| {
        let copies: Vec<ReplicaView> = views.iter().map(|view| view.replica(range)).collect();
        wrong(chain, &copies).map(|what| format!("range {range}: {what}: {chain:?}, {copies:?}"))
    })
}

fn describe_difference(chain: &Chain, copies: &[ReplicaView]) -> Option<String> {
    let mut first: Option<&ReplicaView> = None;
    for replica in chain.serving() {
        let found = copies.iter().find(|copy| copy.node == replica.node && copy.life == replica.incarnation);
        let Some((copy, progress)) = found.and_then(|copy| Some((copy, copy.progress?))) else {
            return Some(format!("{:?} serves it and has no copy", replica.node));
        };
        if progress.clean < progress.applied.sequence {
            return Some(format!("{:?} has dirty writes", replica.node));
        }
        let first = first.get_or_insert(copy);
        if first.progress.is_some_and(|it| it.applied != progress.applied) || first.digest != copy.digest {
            return Some(format!("{:?} and {:?} differ", first.node, copy.node));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::same_dictionary::tests::{dictionary, published};
    use super::*;
    use keyval_messages::ownership::{Replica, ReplicaState};
    use keyval_store::store::Progress;
    use keyval_types::{Epoch, Incarnation, NodeId, RangeId, Sequence};

    fn copy(node: u64, applied: u64, clean: u64, digest: u64) -> ReplicaView {
        let progress = Progress {
            epoch: Epoch(1),
            generation: Generation(0),
            applied: Stamp { epoch: Epoch(1), sequence: Sequence(applied) },
            clean: Sequence(clean),
            backlog: 0,
        };
        ReplicaView { node: NodeId(node), life: Incarnation(1), progress: Some(progress), digest: Some(digest) }
    }

    #[test]
    fn replicas_that_differ_are_found() {
        let mut chain = Chain::clone(dictionary(2).chain(RangeId(0)));
        chain.holders.push(Replica { node: NodeId(2), incarnation: Incarnation(1), state: ReplicaState::Serving });
        let check = |first, second| describe_difference(&chain, &[first, second]).unwrap_or_default();
        assert_eq!(check(copy(1, 5, 5, 77), copy(2, 5, 5, 77)), "");
        assert!(check(copy(1, 5, 5, 77), copy(2, 5, 5, 78)).contains("differ"));
        assert!(check(copy(1, 5, 5, 77), copy(2, 4, 4, 77)).contains("differ"));
        assert!(check(copy(1, 5, 4, 77), copy(2, 5, 5, 77)).contains("dirty"));
        assert!(check(copy(1, 5, 5, 77), ReplicaView { progress: None, ..copy(2, 5, 5, 77) }).contains("no copy"));
    }

    #[test]
    fn one_stamp_with_two_contents_is_found_at_any_time() {
        let mut agreed = dictionary(2);
        let chain = std::sync::Arc::make_mut(&mut agreed.chains[0]);
        chain.holders.push(Replica { node: NodeId(2), incarnation: Incarnation(1), state: ReplicaState::Serving });
        let published = published(2, |it| it.dictionary = std::sync::Arc::new(agreed.clone()));
        let view = |copied: ReplicaView| View {
            node: copied.node,
            life: copied.life,
            published: Some(published.clone()),
            answers: vec![],
            reads: vec![],
            queues: vec![],
            copies: [(RangeId(0), (copied.progress.expect("some"), copied.digest.expect("some")))].into(),
        };
        let check = |first, second| EqualReplicas.observe(Time(0), &Fact::Sample(&[view(first), view(second)]));
        // One replica is behind, so the digests cannot be compared yet.
        assert_eq!(check(copy(1, 5, 5, 77), copy(2, 4, 4, 78)), Ok(()));
        assert_eq!(check(copy(1, 5, 5, 77), copy(2, 5, 4, 77)), Ok(()));
        assert!(check(copy(1, 5, 5, 77), copy(2, 5, 5, 78)).unwrap_err().contains("fork at"));
    }
}
