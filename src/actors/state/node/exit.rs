//! What ends a node's process, and whether that is an error.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use super::Node;
use crate::actors::supervisor::{End, Exit};
use crate::messages::peer::PeerRefusal;
use crate::settings::OnTerm;
use crate::types::{NodeId, Version};

impl Node {
    /// A peer will not speak with us. Some reasons end this process: it is not of the mesh any more, or not the only one
    /// of its name.
    pub fn on_refusal(&self, peer: NodeId, refusal: &PeerRefusal) {
        match refusal {
            PeerRefusal::NotOnRoster { version, removed: true } => {
                let ours = self.published().map_or(Version(0), |published| published.dictionary.version);
                if *version >= ours {
                    self.end_forgotten(refusal.to_string());
                }
            }
            PeerRefusal::WrongMesh { mine: Some(mine) } if self.mesh().is_some_and(|mesh| mesh != *mine) => {
                // One peer of another mesh at an address of ours is its own mistake: the others are still there.
                tracing::error!(peer = %self.name_of(peer), "{refusal}");
            }
            PeerRefusal::NodeIdInUse => self.on_double(refusal),
            _ => {}
        }
    }

    /// Right after a quick restart a peer may still hear our former life. Only one that is said to live on for long is a
    /// double.
    fn on_double(&self, refusal: &PeerRefusal) {
        let now = self.now().instant;
        let mut doubted = self.doubted.lock().unwrap_or_else(PoisonError::into_inner);
        let patience = self.timing().failure_timeout * 4;
        match *doubted {
            // Old doubts, settled since.
            Some(since) if now.since(since) > patience * 2 => *doubted = Some(now),
            Some(since) if now.since(since) > patience => self.fail(refusal.to_string()),
            Some(_) => {}
            None => *doubted = Some(now),
        }
    }

    /// Whether the mesh has removed this node, as far as it knows.
    pub fn is_off_the_roster(&self) -> bool {
        self.published().is_some_and(|published| published.dictionary.gone.contains_key(&self.me.id))
    }

    /// Whether this node was told to leave, and holds nothing any more.
    pub fn is_drained(&self) -> bool {
        let Some(published) = self.published() else { return false };
        let dictionary = &published.dictionary;
        dictionary.member(self.me.id).is_some_and(|member| member.drains && !dictionary.needs(member))
    }

    /// How this process ends once it is off the roster.
    pub fn departure(&self) -> Exit {
        if self.empty.load(Ordering::SeqCst) { Exit::Left } else { Exit::Dropped }
    }

    /// How many ranges the roster gives this node.
    pub fn ranges_held(&self) -> usize {
        self.published().map_or(0, |published| published.dictionary.tally(self.me.id).held)
    }

    /// Ends this process, which has just heard that it is off the roster: no error where it, or an operator, wanted it to leave, nor where it
    /// is to leave whenever it ends.
    pub fn end_removed(&self, reason: impl Into<String>) {
        if self.settings.node.on_term == OnTerm::Leave || self.is_to_leave() {
            self.end("it is off the roster", self.departure());
        } else {
            self.fail(reason);
        }
    }

    /// The same of one that was removed while it was away. If it keeps no place then (`node.on_term = leave`) it comes back as a new node.
    fn end_forgotten(&self, reason: impl Into<String>) {
        if self.settings.node.on_term == OnTerm::Leave && !self.is_to_leave() {
            self.end("it was removed while it was away: whoever starts here next is a new node", Exit::Removed);
        } else {
            self.end_removed(reason);
        }
    }

    fn is_to_leave(&self) -> bool {
        self.is_leaving() || self.drains.load(Ordering::SeqCst)
    }

    /// Ends this process, or this life of it. A node that leaves or was told to end begins no other life.
    pub fn end(&self, reason: impl Into<String>, ending: Exit) {
        if ending == Exit::Restart && (self.is_leaving() || self.ending.load(Ordering::SeqCst)) {
            return;
        }
        self.supervisor.do_send(End { reason: reason.into(), ending });
    }

    /// Ends this process: something it relied on does not hold.
    pub fn fail(&self, reason: impl Into<String>) {
        self.end(reason, Exit::Error);
    }
}
