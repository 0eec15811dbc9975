//! Tests of the counted B-tree.

use std::collections::BTreeMap;

use twox_hash::XxHash3_64;

use super::*;

type Key = (u64, Vec<u8>);
type Value = (Vec<u8>, Option<u64>);
type Model = BTreeMap<Key, Value>;

fn owned(record: Record<'_>) -> (Key, Value) {
    ((record.position().order, record.key.to_vec()), (record.value.slice().to_vec(), record.expires_ms))
}

fn assert_equal(tree: &Tree, model: &Model) {
    assert_eq!(tree.len(), model.len());
    assert_eq!(tree.memory(), tree.root.memory());
    assert!(tree.range(0..usize::MAX).map(owned).eq(model.clone()));
    assert!(tree.range(0..usize::MAX).rev().map(owned).eq(model.clone().into_iter().rev()));
    for (rank, (order, key)) in model.keys().enumerate().step_by(37) {
        assert_eq!(tree.partition_point(|position| position < Position { order: *order, key }), rank);
        assert_eq!(tree.range(rank..rank + 1).next().map(|record| record.key), Some(&key[..]));
    }
}

fn height(node: &TreeNode<Leaf>) -> usize {
    match node {
        TreeNode::Leaf(_) | TreeNode::Compressed(_) => 1,
        TreeNode::Inner(inner) => 1 + height(&inner.children[0]),
    }
}

/// Grows a tree to three levels and shrinks it again. The second run has only three distinct `order` values, so that most
/// comparisons fall back to the keys.
#[test]
fn the_tree_behaves_like_a_sorted_map() {
    for (seed, orders) in [(1, u64::MAX), (2, 3)] {
        let (mut tree, mut model, mut draws) = (Tree::<Leaf>::default(), Model::new(), 0_u64);
        let mut random = |bound: u64| {
            draws += 1;
            XxHash3_64::oneshot_with_seed(seed, &draws.to_le_bytes()) % bound
        };
        let mut tallest = 0;
        for step in 0..30_000 {
            let name = random(5_000);
            let key = name.to_string().repeat(if name % 50 == 0 { 300 } else { 1 }).into_bytes();
            let position = Position { order: XxHash3_64::oneshot(&key) % orders, key: &key };
            let mut old = None;
            let expected = if random(100) < if step < 10_000 { 90 } else { 2 } {
                let value = vec![step as u8; [0, 8, 300, 950, 2_000][random(5) as usize]];
                let expires_ms = (random(4) == 0).then_some(step);
                tree.put(NewRecord { position, value: DataRef::Among(&value), expires_ms }, |it| {
                    old = Some(owned(it).1)
                });
                model.insert((position.order, key.clone()), (value, expires_ms))
            } else {
                tree.remove(position, |it| old = Some(owned(it).1));
                model.remove(&(position.order, key.clone()))
            };
            assert_eq!(old, expected);
            assert_eq!(tree.get(position).map(|it| owned(it).1).as_ref(), model.get(&(position.order, key.clone())));
            tallest = tallest.max(height(&tree.root));
            if step % 3_000 == 0 {
                assert_equal(&tree, &model);
            }
        }
        assert_equal(&tree, &model);
        assert_eq!(tallest, 3);
        assert!(height(&tree.root) < 3);
    }
}

fn sequence(length: u64) -> Tree {
    let mut tree = Tree::<Leaf>::default();
    for order in 0..length {
        let position = Position { order, key: b"" };
        tree.put(NewRecord { position, value: DataRef::Among(b"value"), expires_ms: None }, |_| {});
    }
    tree
}

#[test]
fn a_drained_queue_returns_its_memory() {
    let mut tree = sequence(20_000);
    (0..20_000).for_each(|order| tree.remove(Position { order, key: b"" }, |_| {}));
    assert_eq!((tree.len(), height(&tree.root)), (0, 1));
    assert!(tree.memory() < 1_000, "{}", tree.memory());
}

#[test]
fn a_tree_is_freed_leaf_by_leaf() {
    let mut tree = sequence(20_000);
    let memory = tree.memory();
    let freed: Vec<_> = std::iter::from_fn(|| tree.free_leaf()).collect();
    assert!(freed.iter().all(|(records, _)| *records < 100));
    assert_eq!(freed.iter().fold((0, 0), |sum, leaf| (sum.0 + leaf.0, sum.1 + leaf.1)), (20_000, memory));
}
