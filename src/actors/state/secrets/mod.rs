//! The mesh secrets that this node accepts, and their rotation.
//!
//! A rotation has three steps, each of which every node takes before any takes the next: accept the new secret
//! (`mesh.next_secret`), use it (`mesh.secret`, with the old one in `mesh.previous_secret`), and drop the old one. A node proves only
//! `mesh.secret` to a caller. As a caller, it answers with whichever accepted secret the other side has proved.
//!
//! While a node accepts several secrets, it proves them all for each of its connections in an announcement. That tells the peers
//! how far the rotation is, and lets a connection outlast the secret of its handshake.
//!
//! Invariants:
//! - A connection stays open only while its other end has proved, for that connection, a secret that this node accepts.
//! - A reload never drops the secret in use, so a file that is replaced too early cannot cut the node off.

mod files;
mod links;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyval_messages::node::secrets::SecretProofs;
use keyval_settings::{Secret, Settings};
use keyval_types::{Instant, NodeId};
use tokio::sync::{Notify, oneshot};

use crate::actors::runtime::sync::lock;
use crate::actors::state::health::Latest;
pub use links::Authentication;
use links::{Links, PeerSecrets};
pub use progress::RotationStage;

/// How often a node that accepts several secrets announces them.
pub const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(1);

/// A peer's secrets count as unknown this long after its last announcement.
const ANNOUNCEMENT_LIFE: Duration = Duration::from_secs(4);

/// The values of the settings. An empty `current` is the secret of a mesh that has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Secrets {
    current: Secret,
    next: Secret,
    previous: Secret,
    is_optional: bool,
}

impl Secrets {
    /// The distinct secrets that peers may prove, beginning with the one in use.
    fn accepted(&self) -> Vec<Secret> {
        let others = [&self.next, &self.previous].into_iter().filter(|secret| secret.is_set()).cloned();
        let mut accepted = vec![self.current.clone()];
        for secret in others.chain(self.is_optional.then(Secret::default)) {
            if !accepted.contains(&secret) {
                accepted.push(secret);
            }
        }
        accepted
    }
}

#[derive(Default)]
struct State {
    secrets: Secrets,
    links: Links,
    /// Each peer's last announcement, with the instant at which it expires.
    peers: BTreeMap<NodeId, (Instant, PeerSecrets)>,
}

#[derive(Default)]
pub struct MeshSecrets {
    /// Why the secret files cannot be used, in which case the earlier secrets still apply.
    pub reload_error: Latest<Option<String>>,
    /// The connections that were closed because their secret was removed.
    pub closed_links: AtomicU64,
    /// Holds a permit after a reload, for the one task that announces the secrets.
    pub reloaded: Notify,
    state: Mutex<State>,
}

impl MeshSecrets {
    /// Takes the secrets from the settings, and starts watching those that come from files.
    pub fn open(settings: &Settings) -> Arc<Self> {
        let secrets = Secrets {
            current: settings.mesh.secret.clone(),
            next: settings.mesh.next_secret.clone(),
            previous: settings.mesh.previous_secret.clone(),
            is_optional: settings.mesh.secret_optional,
        };
        let opened = Arc::new(Self::new(secrets.clone()));
        files::watch(settings, secrets, Arc::downgrade(&opened));
        opened
    }

    fn new(secrets: Secrets) -> Self {
        Self { state: Mutex::new(State { secrets, ..State::default() }), ..Self::default() }
    }

    /// The secret that this node proves to callers.
    pub fn current(&self) -> Secret {
        lock(&self.state).secrets.current.clone()
    }

    /// The secrets that a called node may prove, beginning with the current one.
    pub fn accepted(&self) -> Vec<Secret> {
        lock(&self.state).secrets.accepted()
    }

    pub fn is_rotating(&self) -> bool {
        self.accepted().len() > 1
    }

    /// Tracks a connection for as long as the future lives. Completes when the connection must be closed.
    pub async fn revoked(&self, peer: NodeId, authentication: Authentication) {
        let _tracked = Tracked { secrets: self, peer, id: authentication.binding.id() };
        let _ = self.track(peer, authentication).await;
        self.closed_links.fetch_add(1, Ordering::Relaxed);
    }

    fn track(&self, peer: NodeId, authentication: Authentication) -> oneshot::Receiver<()> {
        let (open, closed) = oneshot::channel();
        let mut state = lock(&self.state);
        // The secret may have been removed during the handshake.
        if state.secrets.accepted().contains(&authentication.secret) {
            state.links.add(peer, authentication, open);
        }
        closed
    }

    pub fn announcement_for(&self, peer: NodeId) -> SecretProofs {
        let state = lock(&self.state);
        state.links.prove(peer, &state.secrets.accepted())
    }

    /// Records a peer's announcement. Returns whether it needs an answer: a node with one secret announces it only when asked.
    pub fn receive(&self, now: Instant, peer: NodeId, announcement: &SecretProofs) -> bool {
        let mut state = lock(&self.state);
        let accepted = state.secrets.accepted();
        let Some(theirs) = state.links.verify(peer, &accepted, announcement) else { return false };
        let needs_answer = theirs.is_rotating() && accepted.len() == 1;
        state.peers.retain(|_, (expiry, _)| *expiry > now);
        state.peers.insert(peer, (now + ANNOUNCEMENT_LIFE, theirs));
        needs_answer
    }

    /// How far the rotation is on this node and these peers. None if there is no rotation.
    pub fn progress(&self, now: Instant, peers: &[NodeId]) -> Option<RotationStage> {
        let state = lock(&self.state);
        let announced = |peer: &NodeId| state.peers.get(peer).filter(|(expiry, _)| *expiry > now);
        let peers: Vec<_> = peers.iter().map(|peer| (*peer, announced(peer).map(|(_, theirs)| theirs))).collect();
        RotationStage::of(&state.secrets, &peers)
    }

    /// Adopts what the files hold, or records why that is not possible.
    fn reload(&self, read: Result<Secrets, String>) {
        let error = read.and_then(|secrets| self.replace(secrets)).err();
        if let Some(error) = error.as_ref().filter(|_| error != self.reload_error.get()) {
            tracing::warn!("keeping the mesh secrets: {error}");
        }
        self.reload_error.set(error);
    }

    fn replace(&self, secrets: Secrets) -> Result<(), String> {
        let mut state = lock(&self.state);
        if state.secrets == secrets {
            return Ok(());
        }
        let accepted = secrets.accepted();
        if !accepted.contains(&state.secrets.current) {
            return Err("mesh.secret_file has a new secret, but the one in use is not in mesh.previous_secret".into());
        }
        state.links.retain(&accepted);
        state.secrets = secrets;
        drop(state);
        tracing::info!(accepted = accepted.len(), "reloaded the mesh secrets");
        self.reloaded.notify_one();
        Ok(())
    }
}

/// Forgets a connection when it ends.
struct Tracked<'a> {
    secrets: &'a MeshSecrets,
    peer: NodeId,
    id: [u8; 32],
}

impl Drop for Tracked<'_> {
    fn drop(&mut self) {
        lock(&self.secrets.state).links.remove(self.peer, self.id);
    }
}
