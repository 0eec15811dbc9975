//! Relocation moves every small buffer, in bounded steps, and changes nothing else.

use super::*;
use crate::keyspace::collection::CollectionId;

const COUNT: u64 = 6_000;

/// Strings, and a large collection of each layout, with short and long values.
fn filled() -> Keyspace {
    let mut keyspace = Keyspace::new();
    let mut id = None;
    let kinds = [Kind::Hash, Kind::List, Kind::SortedSet];
    let ids = kinds.map(|kind| *id.insert(CollectionId::after(id, kind)));
    for number in 0..COUNT {
        let name = number.to_be_bytes();
        let value = vec![7; if number % 50 == 0 { 2_000 } else { 20 }];
        keyspace.apply(ChangeRef::Put(&name, DataRef::Among(&value), None));
        for id in ids {
            let value = if id.kind() == Kind::SortedSet { &name[..] } else { &value };
            let expiry = (id.kind() == Kind::Hash).then_some(number + 1);
            keyspace.apply(ChangeRef::PutElement(&id.element_key(&name), DataRef::Among(value), expiry));
        }
    }
    keyspace
}

fn addresses(keyspace: &Keyspace) -> Vec<usize> {
    let strings = keyspace.keys().map(|entry| entry.data().as_ptr().addr());
    let mut id = None;
    let ids = [Kind::Hash, Kind::List].map(|kind| *id.insert(CollectionId::after(id, kind)));
    let elements = ids.into_iter().flat_map(|id| keyspace.large.get(id).expect("it was filled").range(0..usize::MAX));
    strings.chain(elements.map(|element| element.value.slice().as_ptr().addr())).collect()
}

#[test]
fn a_pass_moves_every_value_in_bounded_steps_and_changes_nothing() {
    const BUDGET: usize = 20_000;
    let mut keyspace = filled();
    let summary = |it: &Keyspace| (it.records(None, usize::MAX).changes, it.bytes(), it.orphan_bytes());
    let old_addresses = addresses(&keyspace);
    let before = summary(&filled());
    let mut cursor = RelocationCursor::default();
    let mut steps = 0;
    loop {
        let mut mover = Mover::new(BUDGET);
        let is_done = keyspace.relocate(&mut cursor, &mut mover);
        assert!(mover.spent() < 5 * BUDGET, "{}", mover.spent());
        steps += 1;
        if is_done {
            break;
        }
    }
    assert!((20..1_000).contains(&steps), "{steps}");
    assert!(old_addresses.iter().zip(addresses(&keyspace)).all(|(old, new)| *old != new));
    assert!(summary(&keyspace) == before);
}

#[test]
fn a_shared_value_stays_where_it_is() {
    let mut keyspace = Keyspace::new();
    let value = Bytes::from(vec![7; 2_000]);
    keyspace.apply(ChangeRef::Put(b"key", DataRef::Alone(&value), None));
    assert!(keyspace.relocate(&mut RelocationCursor::default(), &mut Mover::new(usize::MAX)));
    assert_eq!(keyspace.peek(b"key").expect("it was put").data().as_ptr(), value.as_ptr());
}
