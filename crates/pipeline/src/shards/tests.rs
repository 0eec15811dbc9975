//! Which requests go to a whole shard.

use bytes::Bytes;
use keyval_dictionary::spread::Spread;
use keyval_engine::commands::cross_range::watched_ranges;
use keyval_engine::commands::transaction::{WatchToken, exec_request};
use keyval_messages::client::CommandArgsVec;
use keyval_messages::ownership::{Addresses, MeshSettings, NodeDescriptor, Role};
use keyval_types::{Address, Epoch, Incarnation, MeshId, NodeId, RangeId};

use super::*;

pub(crate) fn founded(spread: Spread) -> Dictionary {
    let founder = NodeDescriptor {
        id: NodeId(1),
        incarnation: Incarnation(1),
        name: "drone".into(),
        addresses: Addresses::default(),
        zone: String::new(),
        host: String::new(),
        weight: 100,
        role: Role::Drone,
        archives: false,
        shares: false,
    };
    let settings = MeshSettings { ranges: 16, ..MeshSettings::default() };
    Dictionary::bootstrap(MeshId(7), settings, founder).founded_with(spread)
}

fn arguments(line: &'static str) -> CommandArgsVec {
    line.split(' ').map(Bytes::from).collect()
}

fn range_of(key: &str) -> RangeId {
    RangeId::of_key(key.as_bytes(), 16)
}

fn address(dictionary: &Dictionary, request: RangeRequest, open: Option<RangeId>) -> RangeRequest {
    Shards { dictionary, database: Database::ZERO, confinement: &Confinement::default() }.address(request, open)
}

/// The range that gets a command for its shard, if the planner has left it to the coordinator.
fn home(dictionary: &Dictionary, line: &'static str, open: Option<RangeId>) -> Option<RangeId> {
    let request = RangeRequest::command(Address::Coordinator(Database::ZERO), arguments(line).into(), true);
    Some(address(dictionary, request, open)).filter(|request| request.spans_shard).map(|request| request.range())
}

#[test]
fn a_command_goes_to_the_range_of_its_first_key_or_of_the_command_before_it() {
    let packed = &founded(Spread::Never);
    assert_eq!(home(packed, "MSET a 1 b 2", None), Some(range_of("a")));
    assert_eq!(home(packed, "MSET a 1 b 2", Some(range_of("c"))), Some(range_of("c")));
    assert!(home(packed, "SORT a BY weight_*", None).is_some());
}

#[test]
fn a_command_that_needs_a_range_outside_the_shard_stays_with_the_coordinator() {
    for line in ["MOVE a 1", "COPY a b DB 2", "SWAPDB 1 2"] {
        assert_eq!(home(&founded(Spread::Never), line, Some(range_of("a"))), None, "{line}");
    }
}

#[test]
fn an_exec_for_a_shard_names_the_ranges_of_its_watched_keys_also_when_it_escapes() {
    let watched = vec![(Bytes::from("a"), WatchToken { epoch: Epoch(1), serial: 1 })];
    let words = exec_request("a".into(), watched, vec![arguments("EVAL return 1 a")]);
    let request =
        address(&founded(Spread::Never), RangeRequest::command(range_of("a"), words, true), Some(range_of("c")));
    assert_eq!((request.range(), request.spans_shard), (range_of("c"), true));
    for words in [widen(&request, Database::ZERO).words, request.words] {
        assert_eq!(watched_ranges(Args(&arg_list(&words))).collect::<Vec<_>>(), [range_of("a")]);
    }
}
