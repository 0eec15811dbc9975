//! The faults that must cost the clients no more than a pause.

use std::time::Duration;

use super::crowd::Progress;
use super::{NODES, PATIENCE};
use crate::mesh::{Mesh, until_every};
use crate::proxy::LinkState;

const POLL: Duration = Duration::from_millis(100);

/// Waits until every range has all its replicas, so that any node may fail next.
pub fn until_repaired(mesh: &Mesh) {
    (0..NODES).for_each(|node| mesh.until_well(node, NODES, PATIENCE));
    until_every(POLL, "every range has all its replicas", PATIENCE, || (0..NODES).all(|node| mesh.may_go_on(node)));
}

/// Waits until every node heads ranges again, and no more will move. The shares need not be equal, because the head of a busy pinned
/// database gets fewer other ranges.
pub fn until_rebalanced(mesh: &Mesh) {
    until_every(POLL, "the rebalance has ended", PATIENCE, || {
        let (status, roster) =
            (mesh.ctl(0, &["status"]).unwrap_or_default(), mesh.ctl(0, &["nodes"]).unwrap_or_default());
        let heads = roster["nodes"].as_array().into_iter().flatten().filter(|node| node["heads"] != 0).count();
        heads == NODES
            && status["ranges"]["loading"] == 0
            && status["ranges"]["leaving"] == 0
            && status["progress"].is_null()
    });
}

/// The node stays down until every client has gone on without it.
pub fn kill_and_restart(mesh: &mut Mesh, node: usize, progress: &Progress) {
    mesh.kill(node);
    progress.wait();
    until_every(POLL, "the process has exited", PATIENCE, || mesh.is_gone(node));
    mesh.restart(node);
}

/// The node stays frozen until every client has gone on without it. It then still has the commands that were sent to it.
pub fn freeze(mesh: &Mesh, node: usize, progress: &Progress) {
    mesh.pause(node);
    progress.wait();
    mesh.resume(node);
    mesh.until_well(node, NODES, PATIENCE);
}

/// The node stays frozen until others head all its ranges.
pub fn freeze_until_replaced(mesh: &Mesh, node: usize) {
    let (observer, name) = (mesh.others(node)[0], mesh.nodes[node].name.as_str());
    mesh.pause(node);
    until_every(POLL, "the frozen node heads no range", PATIENCE, || {
        let roster = mesh.ctl(observer, &["nodes"]).unwrap_or_default();
        roster["nodes"].as_array().into_iter().flatten().any(|it| it["name"] == name && it["heads"] == 0)
    });
    mesh.resume(node);
}

/// Holds back what is sent in these directions, each from one node to another, and then discards it with its connections.
pub fn lose_messages(mesh: &Mesh, directions: &[(usize, usize)], duration: Duration) {
    let proxy = mesh.proxy.as_ref().expect("the mesh has faults");
    for &(from, to) in directions {
        proxy.set(from, to, LinkState { cut: true, ..LinkState::default() });
    }
    std::thread::sleep(duration); // deliberate delay: the length of the fault
    for &(from, to) in directions {
        proxy.break_links(from, to);
    }
    proxy.heal();
}
