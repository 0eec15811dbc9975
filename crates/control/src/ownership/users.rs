//! The commander commits changes to the ACL users one at a time, and answers each request (*order*) with a revision that includes
//! it.
//!
//! An order is sent again until it is answered. The dictionary itself recognizes a duplicate, so no change is applied twice, even
//! by a new commander.

use std::collections::VecDeque;

use keyval_acl::UserChange;
use keyval_messages::ownership::Command;

use super::roster::{Reply, Requester};
use keyval_dictionary::Dictionary;

const MAX_WAITING: usize = 64;

#[derive(Debug, Default)]
pub(super) struct UserOrders {
    /// The unanswered changes to the ACL users, oldest first.
    waiting: VecDeque<(Requester, UserChange)>,
}

impl UserOrders {
    /// Queues a change to the ACL users. Without a change, replies at once with their current revision.
    pub fn receive(
        &mut self,
        requester: Requester,
        change: Option<UserChange>,
        dictionary: &Dictionary,
    ) -> Option<Reply> {
        let Some(change) = change else { return Some((requester, Ok(revision(dictionary)))) };
        // If the queue is full, drop the request, which its sender will repeat. An error would be wrong if an earlier send was
        // already applied.
        if self.waiting.len() < MAX_WAITING && self.waiting.iter().all(|(waiting, _)| *waiting != requester) {
            self.waiting.push_back((requester, change));
        }
        None
    }

    /// Answers the user changes that are applied or refused. Call this only while no Raft proposal is in flight.
    pub fn settle(&mut self, dictionary: &Dictionary) -> Vec<Reply> {
        let mut replies = Vec::new();
        while let Some((requester, change)) = self.waiting.front() {
            match dictionary.changed_users(change) {
                Ok(_) => break,
                Err(_) if dictionary.users.has_applied(change) => replies.push((*requester, Ok(revision(dictionary)))),
                Err(why) => replies.push((*requester, Err(why))),
            }
            self.waiting.pop_front();
        }
        replies
    }

    /// The Raft command for the oldest waiting change to the ACL users, if it is still valid.
    pub fn next(&self, dictionary: &Dictionary) -> Option<Command> {
        let (_, change) = self.waiting.front()?;
        dictionary.changed_users(change).is_ok().then(|| Command::ChangeUsers(change.clone()))
    }
}

fn revision(dictionary: &Dictionary) -> Vec<String> {
    vec![dictionary.users.revision().to_string()]
}

#[cfg(test)]
mod tests {
    use keyval_acl::{User, UserEdit};
    use keyval_messages::ownership::MeshSettings;
    use keyval_types::{FeatureLevel, MeshId, NodeId};

    use super::*;
    use keyval_dictionary::test_support::candidate;

    fn founded(level: FeatureLevel) -> Dictionary {
        Dictionary::bootstrap_at(
            level,
            MeshId(1),
            MeshSettings { ranges: 16, ..MeshSettings::default() },
            candidate(1, 1),
        )
    }

    fn order(orders: &mut UserOrders, id: u64, dictionary: &Dictionary) {
        let change = UserChange { id, revision: 0, edit: UserEdit::Put("u".into(), User::default()) };
        assert_eq!(orders.receive((NodeId(1), id), Some(change), dictionary), None);
    }

    #[test]
    fn of_two_changes_to_one_revision_one_applies_and_the_next_commander_knows_which() {
        let (mut orders, mut dictionary) = (UserOrders::default(), founded(FeatureLevel::SECURITY));
        order(&mut orders, 7, &dictionary);
        dictionary.apply(&orders.next(&dictionary).expect("an order waits"));
        let mut orders = UserOrders::default();
        [7, 8].into_iter().for_each(|id| order(&mut orders, id, &dictionary));
        assert_eq!(orders.next(&dictionary), None);
        let replies = orders.settle(&dictionary);
        assert_eq!(replies[0].1, Ok(vec!["1".to_owned()]));
        assert!(replies[1].1.as_ref().is_err_and(|why| why.starts_with("TRYAGAIN")));
    }

    #[test]
    fn no_user_is_proposed_at_a_lower_feature_level() {
        let (mut orders, dictionary) = (UserOrders::default(), founded(FeatureLevel::TRANSACTIONS));
        order(&mut orders, 7, &dictionary);
        assert_eq!(orders.next(&dictionary), None);
        assert!(orders.settle(&dictionary)[0].1.as_ref().is_err_and(|why| why.contains("level 6")));
    }
}
