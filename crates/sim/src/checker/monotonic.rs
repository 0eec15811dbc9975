//! Terms, dictionary versions and epochs never decrease within one incarnation of a node. A node that was commander in a term still
//! knows that term after a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_dictionary::Published;
use keyval_dictionary::{Dictionary, spans_take_over};
use keyval_types::{Incarnation, NodeId, Term};

/// Checks that terms, versions and epochs never decrease on a node.
#[derive(Debug, Default)]
pub struct Monotonic {
    last: BTreeMap<NodeId, (Incarnation, Arc<Published>)>,
    commander_terms: BTreeMap<NodeId, Term>,
}

impl Checker for Monotonic {
    fn name(&self) -> &'static str {
        "monotonic"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Started { node, term, .. } => match self.commander_terms.get(node) {
                Some(commanded) if term < commanded => {
                    Err(format!("{node:?} starts in term {term}, but was the commander in {commanded}"))
                }
                _ => Ok(()),
            },
            Fact::Published { node, life, published } => self.on_published(*node, *life, published),
            _ => Ok(()),
        }
    }
}

impl Monotonic {
    fn on_published(&mut self, node: NodeId, life: Incarnation, new: &Arc<Published>) -> Result<(), String> {
        if new.commanding {
            self.commander_terms.insert(node, new.term);
        }
        let Some((last_incarnation, old)) = self.last.insert(node, (life, new.clone())) else { return Ok(()) };
        if life < last_incarnation {
            return Err(format!("{node:?} runs as incarnation {life} after incarnation {last_incarnation}"));
        }
        // A restarted node starts from its disk, which may lag behind what the node knew to be committed.
        if life > last_incarnation {
            return Ok(());
        }
        if new.term < old.term {
            return Err(format!("{node:?} goes back from term {} to {}", old.term, new.term));
        }
        find_regression(&old.dictionary, &new.dictionary).map_or(Ok(()), |what| Err(format!("{node:?}: {what}")))
    }
}

fn find_regression(old: &Arc<Dictionary>, new: &Arc<Dictionary>) -> Option<String> {
    if Arc::ptr_eq(old, new) {
        return None;
    }
    if new.version < old.version {
        return Some(format!("back from version {} to {}", old.version, new.version));
    }
    if new.version == old.version && new != old {
        return Some(format!("version {} changed in place", new.version));
    }
    new.ranges().zip(&old.chains).find_map(|((range, new), old)| {
        if Arc::ptr_eq(new, old) {
            return None;
        }
        let lower = new.epoch < old.epoch || new.generation < old.generation && !spans_take_over(old.epoch, new.epoch);
        let equal = new.epoch == old.epoch && new.holders != old.holders;
        (lower || equal).then(|| format!("range {range}: {old:?} was followed by {new:?}"))
    })
}

#[cfg(test)]
mod tests {
    use super::super::same_dictionary::tests::published;
    use super::*;
    use keyval_types::{Epoch, Version};

    fn publish(checker: &mut Monotonic, life: u64, published: &Arc<Published>) -> Result<(), String> {
        checker.observe(Time(0), &Fact::Published { node: NodeId(1), life: Incarnation(life), published })
    }

    #[test]
    fn a_decreasing_term_or_version_is_found() {
        let of = |term, version| {
            published(1, |published| {
                published.term = Term(term);
                Arc::make_mut(&mut published.dictionary).version = Version(version);
            })
        };
        for (term, version, is_valid) in [(5, 9, true), (6, 10, true), (4, 9, false), (5, 8, false)] {
            let mut checker = Monotonic::default();
            publish(&mut checker, 1, &of(5, 9)).unwrap();
            assert_eq!(publish(&mut checker, 1, &of(term, version)).is_ok(), is_valid, "term {term} version {version}");
        }
    }

    #[test]
    fn a_decreasing_epoch_is_found() {
        let of = |version, epoch| {
            published(1, |published| {
                let dictionary = Arc::make_mut(&mut published.dictionary);
                dictionary.version = Version(version);
                Arc::make_mut(&mut dictionary.chains[0]).epoch = Epoch(epoch);
            })
        };
        let mut checker = Monotonic::default();
        publish(&mut checker, 1, &of(2, 7)).unwrap();
        assert!(publish(&mut checker, 1, &of(3, 6)).unwrap_err().contains("range 0"));
    }

    #[test]
    fn a_commander_that_forgets_its_term_in_a_restart_is_found() {
        let mut checker = Monotonic::default();
        let commanding = published(1, |published| {
            published.term = Term(5);
            published.commanding = true;
        });
        publish(&mut checker, 1, &commanding).unwrap();
        let start = |term| Fact::Started { node: NodeId(1), life: Incarnation(2), term: Term(term) };
        assert!(checker.observe(Time(1), &start(5)).is_ok());
        assert!(checker.observe(Time(1), &start(4)).is_err());
    }
}
