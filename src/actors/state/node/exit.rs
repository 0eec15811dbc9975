//! Tracks whether the node is shutting down or leaving, and chooses how its process exits.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_dictionary::Dictionary;
use keyval_messages::peer::PeerRefusal;
use keyval_settings::OnTerm;
use keyval_types::{FeatureLevel, Instant, Version};
use tokio::sync::watch;

use super::Node;
use crate::actors::runtime::exit::{Exit, RESTARTED_IN_PLACE};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::sync::lock;
use crate::actors::state::messages::{Close, Shutdown};

/// How long clients have to read their last replies.
const CLIENT_DRAIN_TIME: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct Lifecycle {
    /// The client ports are closed for good.
    closing: AtomicBool,
    /// The sessions with unanswered commands have its receivers while the node closes. True makes them give up.
    exit_holds: watch::Sender<bool>,
    /// The ports are closed, and no client waits for a reply any more.
    settled: AtomicBool,
    /// The process has received a stop signal or `SHUTDOWN`.
    stopping: AtomicBool,
    /// This node has asked to leave the roster.
    leaving: AtomicBool,
    /// Whether the roster has listed this run (incarnation) of the node.
    admitted: AtomicBool,
    /// Whether this node was draining when it was last seen on the roster.
    draining: AtomicBool,
    /// Whether this node had handed over all its ranges when it was last seen on the roster.
    drained: AtomicBool,
    /// The final flush of the archive has failed.
    unflushed: AtomicBool,
    /// Since when peers have reported that another process uses this node's id.
    duplicate_since: Mutex<Option<Instant>>,
}

impl Node {
    /// Stops accepting clients and commands, and waits until the commands that have started are
    /// answered. Those that are left when `give_up` ends are failed. May be called again.
    pub async fn close_client_ports(&self, give_up: impl Future<Output = ()>) {
        let Lifecycle { closing, exit_holds, settled, .. } = &self.lifecycle;
        if !closing.swap(true, Ordering::SeqCst) {
            self.gateways().iter().for_each(|gateway| deliver(&gateway.close, Close(exit_holds.subscribe())));
        }
        if settled.load(Ordering::SeqCst) {
            return;
        }
        tokio::select! {
            biased;
            () = exit_holds.closed() => {}
            () = give_up => { exit_holds.send_replace(true); }
        }
        sleep(CLIENT_DRAIN_TIME).await; // deliberate delay: the grace period for replies
        settled.store(true, Ordering::SeqCst);
    }

    /// Whether this node is draining, and a client may still send a command or wait for a reply.
    pub fn holds_back_removal(&self) -> bool {
        self.was_draining() && !self.lifecycle.settled.load(Ordering::SeqCst)
    }

    pub fn is_closing(&self) -> bool {
        self.lifecycle.closing.load(Ordering::SeqCst)
    }

    /// Records that the process was asked to stop, so that it no longer restarts in place.
    pub fn mark_stopping(&self) {
        self.lifecycle.stopping.store(true, Ordering::SeqCst);
    }

    pub fn is_stopping(&self) -> bool {
        self.lifecycle.stopping.load(Ordering::SeqCst)
    }

    /// Records that this node has asked to leave, so that its removal from the roster is not treated as an error.
    pub fn mark_leaving(&self) {
        self.lifecycle.leaving.store(true, Ordering::SeqCst);
    }

    /// Records that the final archive flush failed. The process then exits with a failure, unless it has handed over all its ranges.
    pub fn mark_unflushed(&self) {
        self.lifecycle.unflushed.store(true, Ordering::SeqCst);
    }

    pub(super) fn track_membership(&self, dictionary: &Dictionary) {
        if let Some(member) = dictionary.member(self.me.id) {
            self.lifecycle.draining.store(member.drains, Ordering::SeqCst);
            self.lifecycle.drained.store(member.drains && !dictionary.depends_on(member), Ordering::SeqCst);
            // Set `admitted` last, so that a thread that sees it also sees the current value of `draining`.
            self.lifecycle.admitted.fetch_or(member.node.incarnation == self.me.incarnation, Ordering::SeqCst);
        }
    }

    /// Handles a refused handshake. Exits if this node was removed, its id is in use, or its mesh is too old.
    pub fn on_refusal(&self, refusal: &PeerRefusal) {
        match refusal {
            PeerRefusal::NotOnRoster { version, removed: true } | PeerRefusal::Expired { version } => {
                let ours = self.published().map_or(Version(0), |published| published.dictionary.version);
                if *version >= ours {
                    self.exit_removed_while_away(refusal);
                }
            }
            PeerRefusal::NodeIdInUse => self.on_duplicate_id(refusal),
            PeerRefusal::BadVersion { mine: (_, newest) } => self.on_version_mismatch(*newest),
            _ => {}
        }
    }

    /// Exits if a peer's release is too old for this node, while the mesh still serves with it.
    fn on_version_mismatch(&self, peer_version: u16) {
        let is_live = self.published().is_some_and(|it| it.dictionary.feature_level() >= FeatureLevel::OLDEST_LIVE);
        if is_live || peer_version >= self.peer_versions().0 {
            return;
        }
        self.fail(format!(
            "an older release is running in this mesh, below feature level {}. Start this node's previous release again, \
             and upgrade all nodes to 0.7.0 first. Or stop all nodes, and then start them with this release",
            FeatureLevel::OLDEST_LIVE
        ));
    }

    /// Exits if peers keep reporting that this node's id is in use. One refusal proves nothing: after a quick restart, a peer may
    /// still count this node's previous process as alive.
    fn on_duplicate_id(&self, refusal: &PeerRefusal) {
        let now = self.now().instant;
        let mut first = lock(&self.lifecycle.duplicate_since);
        let grace = self.timing().failure_timeout * 4;
        match *first {
            // The earlier refusal is too old to be related.
            Some(since) if now.since(since) > grace * 2 => *first = Some(now),
            Some(since) if now.since(since) > grace => self.fail(refusal.to_string()),
            Some(_) => {}
            None => *first = Some(now),
        }
    }

    /// Whether the roster has listed this incarnation.
    pub fn is_admitted(&self) -> bool {
        self.lifecycle.admitted.load(Ordering::SeqCst)
    }

    /// Whether this node was draining when it was last seen on the roster.
    pub fn was_draining(&self) -> bool {
        self.lifecycle.draining.load(Ordering::SeqCst)
    }

    pub fn is_removed(&self) -> bool {
        self.published().is_some_and(|published| published.dictionary.gone.contains_key(&self.me.id))
    }

    /// Whether this node is still on the roster, is draining and has no ranges left.
    pub fn is_drained(&self) -> bool {
        let Some(published) = self.published() else { return false };
        let dictionary = &published.dictionary;
        dictionary.member(self.me.id).is_some_and(|member| member.drains && !dictionary.depends_on(member))
    }

    /// How the process exits after leaving the roster.
    pub fn exit_after_leaving(&self) -> Exit {
        match () {
            () if self.lifecycle.drained.load(Ordering::SeqCst) => Exit::Left,
            () if self.lifecycle.unflushed.load(Ordering::SeqCst) => Exit::Removed,
            () => Exit::Dropped,
        }
    }

    /// Exits or rejoins after the Raft log has reported this node's removal from the roster.
    pub fn exit_removed(&self, reason: impl Into<String>) {
        let has_expired =
            self.published().is_some_and(|published| published.dictionary.expired().contains(&self.me.id));
        if self.may_rejoin(has_expired) {
            self.rejoin(has_expired);
        } else if self.settings.node.on_term == OnTerm::Leave || self.expects_removal() {
            self.exit("this node was removed from the roster", self.exit_after_leaving());
        } else {
            self.fail(reason);
        }
    }

    /// Exits after a peer has reported this node's removal.
    fn exit_removed_while_away(&self, refusal: &PeerRefusal) {
        let has_expired = matches!(refusal, PeerRefusal::Expired { .. });
        if self.may_rejoin(has_expired) {
            self.rejoin(has_expired);
        } else if self.settings.node.on_term == OnTerm::Leave && !self.expects_removal() {
            self.exit(
                "this node was removed while it was down; it will join as a new node at the next start",
                Exit::Removed,
            );
        } else {
            self.exit_removed(refusal.to_string());
        }
    }

    /// Whether a removed node may come back as a new one. It may if the mesh removed it for a long absence (`has_expired`). After an
    /// operator's drop it needs `node.rejoin_after_drop` and a fresh start. A restart in place does not count, because dropping a
    /// running node causes one.
    fn may_rejoin(&self, has_expired: bool) -> bool {
        let was_running =
            self.lifecycle.admitted.load(Ordering::SeqCst) || std::env::var_os(RESTARTED_IN_PLACE).is_some();
        let may_undo_drop = self.settings.node.rejoin_after_drop && !was_running;
        (has_expired || may_undo_drop) && !self.expects_removal()
    }

    /// Restarts the process as a new node. If the node is already stopping, that happens at its next start instead.
    fn rejoin(&self, has_expired: bool) {
        let reason = if has_expired {
            "the mesh removed this node while it was absent"
        } else {
            "this node was dropped, and node.rejoin_after_drop is set"
        };
        self.exit(reason, Exit::Rejoin);
    }

    fn expects_removal(&self) -> bool {
        self.lifecycle.leaving.load(Ordering::SeqCst) || self.lifecycle.draining.load(Ordering::SeqCst)
    }

    /// Asks the supervisor to exit. A restart is ignored if the node is already stopping or leaving.
    pub fn exit(&self, reason: impl Into<String>, exit: Exit) {
        let Lifecycle { leaving, stopping, .. } = &self.lifecycle;
        let restarts = matches!(exit, Exit::Restart | Exit::Rejoin);
        if restarts && (leaving.load(Ordering::SeqCst) || stopping.load(Ordering::SeqCst)) {
            return;
        }
        deliver(&self.supervisor, Shutdown { reason: reason.into(), exit });
    }

    /// Exits with a fatal error.
    pub fn fail(&self, reason: impl Into<String>) {
        self.exit(reason, Exit::Error);
    }
}
