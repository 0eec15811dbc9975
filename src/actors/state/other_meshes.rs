//! The other meshes that answer at this node's join addresses, for the log and `MESH STATUS`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use keyval_control::founding;
use keyval_messages::status::Problem;
use keyval_types::MeshId;

use crate::actors::runtime::sync::lock;

/// For each `mesh.join` address, the other meshes that answered there. Addresses without any have no entry.
#[derive(Default)]
pub struct OtherMeshes(Mutex<BTreeMap<String, BTreeSet<MeshId>>>);

impl OtherMeshes {
    pub fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    /// Records that `other` answers at `address`, and logs it unless it is already known.
    pub fn add(&self, own: MeshId, address: &str, other: MeshId) {
        if !lock(&self.0).entry(address.to_owned()).or_default().insert(other) {
            return;
        }
        let Problem { grave, what, doing, .. } = problem(own, address, other);
        if grave {
            tracing::error!("WrongMesh: {what}; {doing}");
        } else {
            tracing::warn!("WrongMesh: {what}; {doing}");
        }
    }

    /// Records that `others` are all the other meshes at `address`.
    pub fn replace(&self, own: MeshId, address: &str, others: BTreeSet<MeshId>) {
        for other in &others {
            self.add(own, address, *other);
        }
        if !others.is_empty() {
            lock(&self.0).insert(address.to_owned(), others);
        } else if lock(&self.0).remove(address).is_some() {
            tracing::info!("{address} (mesh.join) no longer answers for another mesh");
        }
    }

    pub fn problems(&self, own: MeshId) -> Vec<Problem> {
        let mut found = Vec::new();
        for (address, others) in lock(&self.0).iter() {
            found.extend(others.iter().map(|other| problem(own, address, *other)));
        }
        found
    }
}

fn problem(own: MeshId, address: &str, other: MeshId) -> Problem {
    let is_older = founding::is_older(other, own);
    let (kind, doing) = if is_older {
        (
            "an older",
            "if this node belongs in that mesh, export any keys that you need and restart this node with an empty data \
             directory; otherwise correct mesh.join",
        )
    } else {
        (
            "another",
            "a node that has just founded that mesh joins this one by itself; otherwise restart that node with an empty \
             data directory, or correct mesh.join",
        )
    };
    let what = format!("this node belongs to mesh {own}, but {address} (mesh.join) belongs to {kind} mesh, {other}");
    Problem { code: "wrong-mesh".into(), grave: is_older, what, doing: doing.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_mesh_is_a_problem_while_it_answers_and_critical_if_it_is_older() {
        let [older, own, newer] = [1, 2, 3].map(|wall_ms| founding::new_mesh_id(wall_ms, 0));
        let meshes = OtherMeshes::default();
        let critical = || meshes.problems(own).iter().map(|problem| problem.grave).collect::<Vec<_>>();
        meshes.replace(own, "a:1", BTreeSet::from([older, newer]));
        assert_eq!(critical(), [true, false]);
        meshes.replace(own, "a:1", BTreeSet::from([newer]));
        assert_eq!(critical(), [false]);
        meshes.replace(own, "a:1", BTreeSet::new());
        assert!(meshes.is_empty());
    }
}
