//! Planned stops of nodes that do not know whether they will be started again.
//!
//! Kubernetes sends the same SIGTERM for a restart and for a scale-down. So a node with
//! `node.return_within` commits a `PlannedStop`, and the mesh prepares for both:
//!
//! 1. The node leaves every chain that has another replica. A range whose replicas are all stopping
//!    is first copied to a drone that stays and has the room (`ownership/steps/stopping.rs`).
//! 2. If the voters that stay are no majority, the stopping ones and the dead ones become
//!    learners (`election/membership.rs`).
//! 3. The node exits. Nothing else is copied, and its share is reserved (`ownership/restarts.rs`).
//! 4. If it returns in time, it catches up from its archive. Otherwise the mesh restores the
//!    replicas, and then removes it from the roster (`ownership/roster.rs`).
//!
//! If no drone stays, the whole mesh is stopping, and nothing is handed over.

use keyval_messages::node::Forecast;
use keyval_types::NodeId;

use keyval_dictionary::Published;

/// Whether the mesh would lose its commander if this node and the other stopping ones exited now.
pub fn is_vote_needed(published: &Published, node: NodeId) -> bool {
    let dictionary = &published.dictionary;
    let seats = &published.seats;
    let stays = |node: NodeId| !dictionary.is_stopping(node) && dictionary.member(node).is_some_and(|it| it.serves());
    let keeps_majority = |voters: &[NodeId]| {
        let staying = voters.iter().filter(|voter| stays(**voter)).count();
        voters.is_empty() || staying > voters.len() / 2
    };
    let has_staying_drone = dictionary.drones().any(|member| stays(member.node.id));
    seats.is_voter(node) && has_staying_drone && !(keeps_majority(&seats.voters) && keeps_majority(&seats.outgoing))
}

/// Tells an operator why a stopping node is still running.
pub fn describe_wait(published: &Published, forecast: Option<&Forecast>, node: NodeId) -> String {
    let held = published.dictionary.replica_counts(node).held;
    let shortage = forecast.and_then(|forecast| forecast.repair_waits.as_ref());
    match shortage {
        Some(shortage) if held > 0 => format!(
            "it cannot hand over {held} ranges, because {shortage}; add a drone, raise memory.max or delete keys"
        ),
        _ if held > 0 => format!("it exits once it has handed over {held} ranges"),
        _ if is_vote_needed(published, node) => {
            "it exits once it has handed over its vote, which the majority needs".into()
        }
        _ => "it is about to exit".into(),
    }
}
