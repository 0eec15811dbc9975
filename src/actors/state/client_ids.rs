//! Client ids, which are unique among the running nodes of a mesh, and below 2^53, so that JavaScript and Lua read them exactly.
//!
//! An id is the node's index on the roster above a 40-bit count of its connections. A node accepts clients before it knows its index.
//! Their ids have bit 52 set, then 22 bits of the node's random id, then a 30-bit count.

use keyval_types::NodeId;

const COUNT_BITS: u32 = 40;
const INDEX_BITS: u32 = 12;
const UNINDEXED: u64 = 1 << (COUNT_BITS + INDEX_BITS);
const UNINDEXED_COUNT_BITS: u32 = 30;

/// The id of a node's connection number `count`, which starts at 1.
pub fn client_id(node: NodeId, index: Option<u16>, count: u64) -> u64 {
    match index.filter(|index| *index < (1 << INDEX_BITS)) {
        Some(index) => (u64::from(index) << COUNT_BITS) | (count % (1 << COUNT_BITS)),
        None => UNINDEXED | ((node.0 << UNINDEXED_COUNT_BITS) % UNINDEXED) | (count % (1 << UNINDEXED_COUNT_BITS)),
    }
}

/// Whether a client with this id would be connected to this node.
pub fn is_of_node(id: u64, node: NodeId, index: u16) -> bool {
    id == client_id(node, Some(index), id) || id == client_id(node, None, id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_fits_a_double_and_names_one_node() {
        let nodes = [(NodeId(u64::MAX), 0), (NodeId(7), 1), (NodeId(8), 4095), (NodeId(9), u16::MAX)];
        for (node, index) in nodes {
            for (known, count) in [(Some(index), 1), (Some(index), u64::MAX), (None, 1), (None, u64::MAX)] {
                let id = client_id(node, known, count);
                assert!((1..1 << 53).contains(&id), "{id}");
                let owners: Vec<_> = nodes.into_iter().filter(|(node, index)| is_of_node(id, *node, *index)).collect();
                assert_eq!(owners, [(node, index)]);
            }
        }
    }
}
