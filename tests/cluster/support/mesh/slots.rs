//! Which cluster port takes a key.

use super::{GLANCE, Mesh, Node, PATIENCE, until_every};
use crate::client::{Client, Reply};

impl Mesh {
    /// Waits until the cluster ports redirect, which they do not for a moment after a move.
    pub fn until_redirecting(&self) {
        let probes: Vec<String> = (0..120).map(|number| format!("TYPE k{number}")).collect();
        let served_by = |node: &Node| {
            let mut client = Client::connect(&node.cluster, PATIENCE * 10).expect("the node runs");
            client.send_lines(&probes).expect("the node runs");
            probes.iter().filter(|_| !matches!(client.reply().expect("a reply"), Reply::Error(_))).count()
        };
        until_every(GLANCE, "each key is served on one cluster port", PATIENCE * 10, || {
            self.nodes.iter().map(served_by).sum::<usize>() == probes.len()
        });
    }

    /// The node whose cluster port takes a key.
    pub fn primary(&self, key: &str) -> usize {
        self.until_redirecting();
        let takes_key = |node: &Node| {
            let mut client = Client::connect(&node.cluster, PATIENCE * 10).expect("the node runs");
            !matches!(client.ask(&["TYPE", key]).expect("a reply"), Reply::Error(_))
        };
        self.nodes.iter().position(takes_key).expect("the slot has a primary")
    }
}
