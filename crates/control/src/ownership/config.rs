//! The commander commits `CONFIG SET` requests (*orders*) one at a time, and answers each with a dictionary version that includes
//! it.
//!
//! An order is sent again until it is answered. Recent answers are kept, so that a late copy does not undo a newer order.

use std::collections::VecDeque;

use keyval_messages::config::ConfigChange;
use keyval_messages::ownership::Command;

use super::roster::{Reply, Requester};
use keyval_dictionary::Dictionary;

const MAX_WAITING: usize = 256;
const MAX_ANSWERS: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct ConfigOrders {
    /// The unanswered `CONFIG SET` requests, oldest first.
    waiting: VecDeque<(Requester, Vec<ConfigChange>)>,
    answers: VecDeque<Reply>,
}

impl ConfigOrders {
    /// Queues a `CONFIG SET` request. Returns the reply at once if it is a duplicate of an answered request, or the queue is full.
    pub fn receive(&mut self, requester: Requester, changes: Vec<ConfigChange>) -> Option<Reply> {
        if let Some(answer) = self.answers.iter().find(|(answered, _)| *answered == requester) {
            return Some(answer.clone());
        }
        if self.waiting.iter().all(|(waiting, _)| *waiting != requester) {
            if self.waiting.len() == MAX_WAITING {
                return Some((requester, Err("TRYAGAIN too many parameters are being set; nothing was done".into())));
            }
            self.waiting.push_back((requester, changes));
        }
        None
    }

    /// Answers the `CONFIG SET` requests that are applied or refused. Call this only while no Raft proposal is in flight.
    pub fn settle(&mut self, dictionary: &Dictionary) -> Vec<Reply> {
        let mut replies = Vec::new();
        while let Some((requester, changes)) = self.waiting.front() {
            match dictionary.changed_config(changes) {
                Ok(Some(_)) => break,
                outcome => replies.push((*requester, outcome.map(|_| vec![dictionary.version.0.to_string()]))),
            }
            self.waiting.pop_front();
        }
        self.answers.extend(replies.iter().cloned());
        self.answers.drain(..self.answers.len().saturating_sub(MAX_ANSWERS));
        replies
    }

    /// The Raft command for the oldest waiting `CONFIG SET`, if it would change anything.
    pub fn next(&self, dictionary: &Dictionary) -> Option<Command> {
        let (_, changes) = self.waiting.front()?;
        dictionary.changed_config(changes).ok().flatten().map(|_| Command::ChangeConfig(changes.clone()))
    }
}

#[cfg(test)]
mod tests {
    use keyval_messages::ownership::{Addresses, MeshSettings, NodeDescriptor, Role};
    use keyval_types::{FeatureLevel, Incarnation, MeshId, NodeId};
    use keyval_wire::codec;

    use super::*;

    fn founded(level: FeatureLevel) -> Dictionary {
        let founder = NodeDescriptor {
            id: NodeId(1),
            incarnation: Incarnation(1),
            name: "one".into(),
            addresses: Addresses::default(),
            zone: String::new(),
            host: String::new(),
            weight: 100,
            role: Role::Drone,
            archives: false,
            shares: false,
        };
        Dictionary::bootstrap_at(level, MeshId(1), MeshSettings { ranges: 16, ..MeshSettings::default() }, founder)
    }

    fn timeout(seconds: u32) -> Vec<ConfigChange> {
        vec![ConfigChange::IdleTimeout(Some(seconds))]
    }

    #[test]
    fn orders_apply_in_turn_and_a_late_copy_undoes_nothing() {
        let (mut orders, mut dictionary) = (ConfigOrders::default(), founded(FeatureLevel::TRANSACTIONS));
        let requesters = [(NodeId(1), 1), (NodeId(2), 1)];
        assert_eq!(
            [orders.receive(requesters[0], timeout(1)), orders.receive(requesters[1], timeout(2))],
            [None, None]
        );
        for (requester, version) in requesters.into_iter().zip(["2", "3"]) {
            dictionary.apply(&orders.next(&dictionary).expect("an order waits"));
            assert_eq!(orders.settle(&dictionary), [(requester, Ok(vec![version.to_owned()]))]);
        }
        assert_eq!(orders.receive(requesters[0], timeout(1)), Some((requesters[0], Ok(vec!["2".to_owned()]))));
        assert_eq!((orders.next(&dictionary), dictionary.config.idle_timeout_s), (None, Some(2)));
        assert_eq!(codec::decode::<Dictionary>(&codec::encode(&dictionary)).expect("a valid snapshot"), dictionary);
    }

    #[test]
    fn nothing_is_proposed_at_a_lower_feature_level() {
        let (mut orders, dictionary) = (ConfigOrders::default(), founded(FeatureLevel::DATA_TYPES));
        orders.receive((NodeId(1), 1), timeout(1));
        assert_eq!(orders.next(&dictionary), None);
        assert!(orders.settle(&dictionary)[0].1.as_ref().is_err_and(|why| why.contains("level 5")));
    }
}
