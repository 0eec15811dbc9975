//! The commander commits changes of the key groups, and creates and repairs their ranges.

use std::collections::BTreeSet;

use keyval_engine::commands::groups::{GroupOrigin, Pattern, group_range};
use keyval_messages::ownership::Order;
use keyval_types::Database;

use super::test_mesh::{RANGES, TestMesh};
use crate::groups::GroupChange;

fn add(name: &str) -> Order {
    let patterns = vec![Pattern::Prefix(format!("{name}:").into())];
    GroupChange::Add { name: name.into(), patterns, origin: GroupOrigin::Operator, reason: String::new() }.to_order()
}

#[test]
fn groups_get_ranges_on_different_heads_which_are_repaired() {
    let mut mesh = TestMesh::grown(3, 2);
    for name in ["a", "b"] {
        let order = mesh.order(2, add(name));
        mesh.settle();
        assert!(mesh.ordered[&order].as_ref().is_ok_and(|lines| lines[0].contains("joining")), "{:?}", mesh.ordered);
    }
    let ranges = [0, 1].map(|index| group_range(RANGES.into(), index));
    let heads = ranges.map(|range| mesh.dictionary.head_of(range).expect("a head").node.id);
    assert_eq!(BTreeSet::from(heads).len(), 2);
    assert!(mesh.events.iter().all(|event| !event.text.starts_with("database")), "{:?}", mesh.events);
    mesh.kill(3);
    mesh.settle();
    assert_eq!((mesh.dictionary.unserved_count(), mesh.dictionary.under_replicated_count()), (0, 0));
}

#[test]
fn pinning_creates_the_range_of_database_zero() {
    let mut mesh = TestMesh::grown(2, 2);
    let order = mesh.order(2, Order::Configure { key: "databases.pin_zero".into(), value: "true".into() });
    mesh.settle();
    assert!(mesh.ordered[&order].as_ref().is_ok_and(|lines| lines[0].contains("moving")), "{:?}", mesh.ordered);
    assert!(mesh.dictionary.head_of(Database::ZERO.pinned_range(RANGES.into())).is_some());
}
