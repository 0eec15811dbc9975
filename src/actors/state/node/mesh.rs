//! The node's view of the mesh.
//!
//! The election and heartbeat actors write it and every thread reads it, so no client command waits for the control
//! plane.

use std::sync::{Arc, OnceLock, RwLock};

use keyval_dictionary::Adoption;
use keyval_dictionary::Published;
use keyval_types::{MeshId, NodeId, RangeId, Timing};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::Node;
use crate::actors::runtime::sync::{read, write};

#[derive(Default)]
pub(super) struct MeshView {
    id: OnceLock<MeshId>,
    published: RwLock<Option<Arc<Published>>>,
    adopted: RwLock<Option<Arc<Published>>>,
    observed: RwLock<Option<Arc<Published>>>,
    changed: Notify,
}

impl Node {
    pub fn set_mesh(&self, mesh: MeshId) {
        assert_eq!(*self.view.id.get_or_init(|| mesh), mesh, "a node belongs to one mesh");
    }

    /// The mesh that this node belongs to, once it has joined.
    pub fn mesh(&self) -> Option<MeshId> {
        self.view.id.get().copied()
    }

    pub fn publish(&self, published: &Arc<Published>) {
        self.track_membership(&published.dictionary);
        self.serving_since.update(&published.dictionary, &self.me, self.now().wall_ms);
        self.clients.set_index(published.dictionary.roster.get(&self.me.id).map(|member| member.index));
        if let Some(archive) = self.archive() {
            archive.backend.set_feature_level(published.dictionary.feature_level());
        }
        self.settings.follow(&published.dictionary);
        if self.published().is_none_or(|previous| previous.dictionary.config != published.dictionary.config) {
            self.apply_config(&published.dictionary.config);
        }
        if let Some(previous) = self.published() {
            self.cluster_changes.record(self.now().instant, self.me.id, &previous.dictionary, &published.dictionary);
        }
        let previous = write(&self.view.published).replace(published.clone());
        if let Some(previous) = &previous {
            self.mesh_counters.count(previous, published);
            self.flushes.keep_indexes(&previous.dictionary, &published.dictionary, &self.me, self.now().wall_ms);
        }
        self.warn_of_ignored_settings(previous.as_deref(), published);
        self.follow_users();
        self.view.changed.notify_waiters();
    }

    /// Warns when one of this node's own settings begins to differ from the mesh's. After a restart, the first dictionary may be older
    /// than the change.
    fn warn_of_ignored_settings(&self, previous: Option<&Published>, published: &Published) {
        let (before, now) = (previous.map(|previous| &previous.dictionary.settings), &published.dictionary.settings);
        if before == Some(now) {
            return;
        }
        let known = before.map(|before| self.settings.ignored_in(before)).unwrap_or_default();
        for (key, local, effective) in self.settings.ignored_in(now).into_iter().filter(|it| !known.contains(it)) {
            tracing::warn!(
                "{key} = {local} has no effect: the mesh uses {effective}, set by its founding node or by an operator"
            );
        }
    }

    /// The other nodes that are up.
    pub fn serving_peers(&self) -> Vec<NodeId> {
        let observed = self.observed();
        let members = observed.iter().flat_map(|observed| observed.dictionary.roster.values());
        members.filter(|member| member.serves()).map(|member| member.node.id).filter(|id| *id != self.me.id).collect()
    }

    /// The latest committed state that this node knows.
    pub fn published(&self) -> Option<Arc<Published>> {
        read(&self.view.published).clone()
    }

    pub fn adopt(&self, adoption: &Adoption, observed: Arc<Published>) {
        self.observe(observed);
        *write(&self.view.adopted) = Some(adoption.published.clone());
        self.view.changed.notify_waiters();
    }

    pub fn observe(&self, observed: Arc<Published>) {
        *write(&self.view.observed) = Some(observed);
        self.follow_users();
    }

    /// The mesh state that clients and operators see: the one that routers use, with the peers that this node misses marked as suspect.
    pub fn observed(&self) -> Option<Arc<Published>> {
        let observed = read(&self.view.observed).clone();
        observed.or_else(|| self.published())
    }

    /// The mesh state that stores and routers use. It may name a commander that this node knows from heartbeats and not yet from the
    /// Raft log.
    pub fn adopted(&self) -> Option<Arc<Published>> {
        let adopted = read(&self.view.adopted).clone();
        adopted.or_else(|| self.published())
    }

    /// Finds the worker that has a range's shard. While shards change, a store refuses or drops
    /// what is not for it.
    pub fn range_workers(&self) -> impl Fn(RangeId) -> usize + use<> {
        let workers = self.workers;
        let adopted = (workers > 1).then(|| self.adopted()).flatten();
        move |range| adopted.as_ref().map_or(range.worker(workers), |it| it.dictionary.worker_for(range, workers))
    }

    /// How many workers may have connections or shards. They are the first ones.
    pub fn workers_in_use(&self) -> usize {
        let with_shards = self.published().map_or(1, |it| it.dictionary.workers_with_shards(self.workers));
        with_shards.max(self.active_workers.with_connections())
    }

    /// The worker that serves the shared links with a peer, given a number that differs among peers.
    pub fn worker_for_peer(&self, number: u64) -> usize {
        if self.active_workers.are_all_active() { (number % self.workers as u64) as usize } else { 0 }
    }

    /// Completes the next time that this node's view of the mesh (`published` or `adopted`) changes.
    pub fn changed(&self) -> Notified<'_> {
        self.view.changed.notified()
    }

    /// Waits until `condition` holds, checking it after every change of this node's view of the mesh.
    pub async fn wait_until(&self, condition: impl Fn(&Self) -> bool) {
        loop {
            let changed = self.changed();
            if condition(self) {
                return;
            }
            changed.await;
        }
    }

    pub fn is_commander(&self) -> bool {
        self.published().is_some_and(|published| published.commanding)
    }

    /// The mesh's timing, or this node's configured timing until it has joined.
    pub fn timing(&self) -> Timing {
        match self.published() {
            Some(published) => published.dictionary.settings.timing,
            None => self.settings.mesh_settings().timing,
        }
    }

    /// A node's name, or its id if it is not on the roster.
    pub fn name_of(&self, id: NodeId) -> String {
        let published = self.published();
        let member = published.as_ref().and_then(|published| published.dictionary.roster.get(&id));
        member.map_or_else(|| id.to_string(), |member| member.node.name.clone())
    }
}
