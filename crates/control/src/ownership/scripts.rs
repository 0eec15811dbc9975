//! The commander commits changes to the Lua scripts one at a time, and answers each request (*order*) with the revision that
//! includes it.
//!
//! An order is sent again until it is answered. A change such as `FUNCTION DELETE` must not run twice, so recent answers are kept.

use std::collections::VecDeque;

use keyval_messages::ownership::Command;
use keyval_messages::scripts::{ScriptChange, Scripts};

use super::roster::{Reply, Requester};
use keyval_dictionary::Dictionary;

const MAX_WAITING: usize = 256;
const MAX_ANSWERS: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct ScriptOrders {
    /// The unanswered requests, oldest first. One without a change only waits for those before it.
    waiting: VecDeque<(Requester, Option<ScriptChange>)>,
    /// The scripts as they will be after the first waiting change. The change is done once the dictionary matches them.
    expected: Option<Scripts>,
    answers: VecDeque<Reply>,
}

impl ScriptOrders {
    /// Queues a request to change the scripts. Returns its answer if that is known at once.
    pub fn receive(
        &mut self,
        requester: Requester,
        change: Option<ScriptChange>,
        dictionary: &Dictionary,
    ) -> Option<Reply> {
        if change.is_none() && self.waiting.is_empty() {
            return Some((requester, Ok(revision(dictionary))));
        }
        if let Some(answer) = self.answers.iter().find(|(answered, _)| *answered == requester) {
            return Some(answer.clone());
        }
        if self.waiting.iter().all(|(waiting, _)| *waiting != requester) {
            if self.waiting.len() == MAX_WAITING {
                return Some((requester, Err("TRYAGAIN too many scripts are being stored; nothing was done".into())));
            }
            self.waiting.push_back((requester, change));
        }
        None
    }

    /// Answers the script changes that are applied or refused. Call this only while no Raft proposal is in flight.
    pub fn settle(&mut self, dictionary: &Dictionary) -> Vec<Reply> {
        let mut replies = Vec::new();
        while let Some((requester, change)) = self.waiting.front() {
            let is_done = self.expected.take().is_some_and(|expected| expected == *dictionary.scripts);
            let outcome =
                change.as_ref().filter(|_| !is_done).map_or(Ok(None), |change| dictionary.changed_scripts(change));
            if let Ok(Some(expected)) = outcome {
                self.expected = Some(expected);
                break;
            }
            replies.push((*requester, outcome.map(|_| revision(dictionary))));
            self.waiting.pop_front();
        }
        self.answers.extend(replies.iter().cloned());
        self.answers.drain(..self.answers.len().saturating_sub(MAX_ANSWERS));
        replies
    }

    /// The Raft command for the oldest waiting script change, if it was checked against the current scripts.
    pub fn next(&self, dictionary: &Dictionary) -> Option<Command> {
        let revision = dictionary.scripts.revision;
        self.expected.as_ref().filter(|expected| expected.revision == revision + 1)?;
        Some(Command::ChangeScripts { revision, change: self.waiting.front()?.1.clone()? })
    }
}

fn revision(dictionary: &Dictionary) -> Vec<String> {
    vec![dictionary.scripts.revision.to_string()]
}
