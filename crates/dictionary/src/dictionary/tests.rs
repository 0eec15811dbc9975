//! Tests how the dictionary applies each command, and which commands it refuses.

use proptest::prelude::*;

pub(crate) use super::test_support::candidate;
use super::*;
use keyval_messages::ownership::SetChain;
use keyval_wire::codec;

fn mesh(nodes: u64, factor: u8) -> Dictionary {
    let settings = MeshSettings { ranges: 16, factor, ..MeshSettings::default() };
    let mut dictionary = Dictionary::bootstrap(MeshId(7), settings, candidate(1, 1));
    for id in 2..=nodes {
        changed(&mut dictionary, Command::Admit(candidate(id, 1)));
        changed(&mut dictionary, stand(id, MemberState::Up));
    }
    dictionary
}

pub(super) fn changed(dictionary: &mut Dictionary, proposal: impl Into<Proposal>) -> Vec<Event> {
    let proposal = proposal.into();
    let before = dictionary.version;
    let (applied, events) = dictionary.apply_proposal(&proposal);
    assert_eq!(applied, Applied::Changed(before.next()), "{proposal:?}");
    assert!(!events.is_empty(), "every change emits an event");
    events
}

pub(super) fn refused(dictionary: &mut Dictionary, proposal: impl Into<Proposal>) -> String {
    let proposal = proposal.into();
    let before = dictionary.clone();
    match dictionary.apply_proposal(&proposal) {
        (Applied::Nothing(reason), events) => {
            assert_eq!(*dictionary, before);
            assert!(events.is_empty());
            reason
        }
        (changed, _) => panic!("{changed:?} of {proposal:?}"),
    }
}

pub(super) fn stand(id: u64, standing: MemberState) -> Command {
    Command::Stand { node: NodeId(id), incarnation: Incarnation(1), standing, evidence: "heard".into() }
}

fn bury(id: u64, incarnation: u64) -> Command {
    Command::Bury { node: NodeId(id), incarnation: Incarnation(incarnation), cause: Cause::Expired(NodeId(id)) }
}

fn remove(id: u64) -> Command {
    Command::Remove { node: NodeId(id), cause: Cause::Dropped(NodeId(id)) }
}

/// Parses a chain. In `"1 2l 3x"`, node 1 serves, 2 is loading and 3 is leaving. `"1'"` is the second incarnation of node 1.
fn holders(text: &str) -> Vec<Replica> {
    let replica = |word: &str| {
        let state = match word.chars().last() {
            Some('l') => ReplicaState::Loading,
            Some('x') => ReplicaState::Leaving,
            _ => ReplicaState::Serving,
        };
        let incarnation = Incarnation(1 + word.matches('\'').count() as u64);
        let node = NodeId(word.trim_end_matches(['l', 'x', '\'']).parse().expect("a number"));
        Replica { node, incarnation, state }
    };
    text.split_whitespace().map(replica).collect()
}

fn set(dictionary: &Dictionary, range: u16, to: &str) -> SetChain {
    SetChain {
        range: RangeId(range),
        expected: dictionary.chain(RangeId(range)).epoch,
        holders: holders(to),
        anew: false,
        cause: Cause::Placement,
    }
}

fn chain(dictionary: &mut Dictionary, to: &str) {
    let change = set(dictionary, 0, to);
    changed(dictionary, Command::SetChains(vec![change]));
    assert_eq!(dictionary.chain(RangeId(0)).holders, holders(to));
    assert_eq!(dictionary.chain(RangeId(0)).changed, dictionary.version);
}

fn refuse_chain(dictionary: &mut Dictionary, to: &str) -> String {
    let change = set(dictionary, 0, to);
    refused(dictionary, Command::SetChains(vec![change]))
}

fn recreate(dictionary: &Dictionary, to: &str, from: Option<u64>) -> Command {
    let mut change = set(dictionary, 0, to);
    change.anew = true;
    change.cause = Cause::BegunAnew { from: from.map(NodeId), lost: vec![NodeId(1)], damaged: Vec::new() };
    Command::SetChains(vec![change])
}

#[test]
fn a_founder_holds_everything() {
    let dictionary = mesh(1, 1);
    assert_eq!(dictionary.version, Version(1));
    assert_eq!(dictionary.replica_counts(NodeId(1)), ReplicaCounts { headed: 16, held: 16, loading: 0 });
    assert_eq!((dictionary.unserved_count(), dictionary.under_replicated_count()), (0, 0));
    assert_eq!(dictionary.head_of(RangeId(3)).map(|head| head.node.id), Some(NodeId(1)));
    assert_eq!(mesh(1, 2).under_replicated_count(), 16);
}

#[test]
fn admission_assigns_the_lowest_free_index_and_a_unique_name() {
    let mut dictionary = mesh(3, 1);
    changed(&mut dictionary, remove(2));
    let twin = NodeDescriptor { name: "n1".into(), ..candidate(0xabcdef, 1) };
    changed(&mut dictionary, Command::Admit(twin.clone()));
    let member = dictionary.member(NodeId(0xabcdef)).expect("just admitted");
    assert_eq!((member.index, member.node.name.as_str()), (1, "n1-cdef"));
    assert_eq!(member.standing, MemberState::Joining);
    assert!(dictionary.matches_roster(&twin), "the suffixed entry still matches the announced name");
    refused(&mut dictionary, Command::Admit(twin));
}

#[test]
fn admitting_a_new_incarnation_marks_the_previous_one_dead() {
    let mut dictionary = mesh(2, 1);
    assert!(!dictionary.is_dead(NodeId(1), Incarnation(1)));
    changed(&mut dictionary, Command::Admit(candidate(1, 2)));
    assert!(dictionary.is_dead(NodeId(1), Incarnation(1)));
    assert!(!dictionary.is_dead(NodeId(1), Incarnation(2)));
    assert_eq!(dictionary.unserved_count(), 16, "the new incarnation holds nothing");
    assert_eq!(dictionary.head_of(RangeId(0)), None);
    assert_eq!(dictionary.unserved_ranges().count(), 16);
    assert!(refused(&mut dictionary, Command::Admit(candidate(1, 1))).contains("another process"));
}

#[test]
fn removed_nodes_and_dead_incarnations_are_not_readmitted() {
    let mut dictionary = mesh(3, 1);
    changed(&mut dictionary, remove(3));
    assert!(refused(&mut dictionary, Command::Admit(candidate(3, 9))).contains("empty data directory"));
    changed(&mut dictionary, bury(2, 1));
    assert!(refused(&mut dictionary, Command::Admit(candidate(2, 1))).contains("must restart"));
    assert!(refused(&mut dictionary, stand(2, MemberState::Up)).contains("declared dead"));
    assert_eq!(dictionary.member(NodeId(2)).map(|member| member.standing), Some(MemberState::Suspect));
    changed(&mut dictionary, Command::Admit(candidate(2, 2)));
    assert!(!dictionary.member(NodeId(2)).expect("admitted").is_dead());
}

#[test]
fn candidates_with_invalid_details_are_refused() {
    let mut dictionary = mesh(1, 1);
    let nameless = NodeDescriptor { name: String::new(), ..candidate(2, 1) };
    let endless = NodeDescriptor { zone: "z".repeat(5_000), ..candidate(2, 1) };
    let blank = NodeDescriptor { name: "a b".into(), ..candidate(2, 1) };
    let weightless = NodeDescriptor { weight: 0, ..candidate(2, 1) };
    assert!(
        dictionary.check_admission(&NodeDescriptor { role: Role::Witness, ..weightless.clone() }).is_ok(),
        "it holds nothing"
    );
    for bad in [nameless, endless, blank, weightless] {
        refused(&mut dictionary, Command::Admit(bad));
    }
}

#[test]
fn the_last_thousand_removed_nodes_are_remembered() {
    let mut dictionary = mesh(1, 1);
    for id in 2..=1_102 {
        changed(&mut dictionary, Command::Admit(NodeDescriptor { name: format!("x{id}"), ..candidate(id, 1) }));
        changed(&mut dictionary, remove(id));
    }
    assert_eq!(dictionary.gone.len(), roster::MAX_GONE);
    assert!(!dictionary.gone.contains_key(&NodeId(102)) && dictionary.gone.contains_key(&NodeId(103)));
}

#[test]
fn a_node_with_ranges_is_removed_only_once_it_is_dead() {
    let mut dictionary = mesh(2, 1);
    assert!(refused(&mut dictionary, remove(1)).contains("16 ranges"));
    changed(&mut dictionary, bury(1, 1));
    changed(&mut dictionary, remove(1));
    assert_eq!(dictionary.unserved_count(), 16);
    assert!(refused(&mut dictionary, remove(2)).contains("last node"));
}

#[test]
fn a_chain_changes_one_legal_step_at_a_time() {
    let mut dictionary = mesh(4, 2);
    chain(&mut dictionary, "1 2l");
    refuse_chain(&mut dictionary, "1 2l 3l");
    refuse_chain(&mut dictionary, "2l");
    refuse_chain(&mut dictionary, "2");
    refuse_chain(&mut dictionary, "3 1 2");
    chain(&mut dictionary, "1 2");
    refuse_chain(&mut dictionary, "1 2l");
    chain(&mut dictionary, "1 2 3l");
    refuse_chain(&mut dictionary, "1 3l 2");
    refuse_chain(&mut dictionary, "3 1 2");
    refuse_chain(&mut dictionary, "1");
    chain(&mut dictionary, "1x 2 3");
    refuse_chain(&mut dictionary, "3 2 1x");
    refuse_chain(&mut dictionary, "3 2");
    chain(&mut dictionary, "3 1x 2");
    chain(&mut dictionary, "3 1x 2");
    chain(&mut dictionary, "3 2");
    assert_eq!(dictionary.chain(RangeId(0)).epoch, Epoch(8));
    refuse_chain(&mut dictionary, "3 4");
    refuse_chain(&mut dictionary, "3 2 4'l");
    refuse_chain(&mut dictionary, "3 2 9l");
    refuse_chain(&mut dictionary, "");
}

#[test]
fn a_change_computed_from_another_epoch_does_nothing() {
    let mut dictionary = mesh(3, 2);
    let stale = set(&dictionary, 0, "1 2l");
    chain(&mut dictionary, "1 3l");
    let fresh = SetChain { range: RangeId(5), ..stale.clone() };
    assert!(refused(&mut dictionary, Command::SetChains(vec![stale.clone()])).contains("epoch"));
    changed(&mut dictionary, Command::SetChains(vec![stale, fresh]));
    assert_eq!(dictionary.chain(RangeId(0)).holders, holders("1 3l"));
    assert_eq!(dictionary.chain(RangeId(5)).holders, holders("1 2l"));
}

#[test]
fn the_last_live_replica_is_never_dropped() {
    let mut dictionary = mesh(3, 2);
    chain(&mut dictionary, "1 2l");
    chain(&mut dictionary, "1 2");
    changed(&mut dictionary, bury(2, 1));
    assert!(refuse_chain(&mut dictionary, "2").contains("no live node"));
    chain(&mut dictionary, "1");
}

#[test]
fn witnesses_hold_nothing() {
    let mut dictionary = mesh(2, 2);
    changed(&mut dictionary, Command::Admit(NodeDescriptor { role: Role::Witness, ..candidate(3, 1) }));
    assert!(refuse_chain(&mut dictionary, "1 3l").contains("only drones"));
    assert_eq!(dictionary.drones().count(), 2);
}

#[test]
fn a_range_is_not_recreated_while_its_replica_is_only_suspected() {
    let mut dictionary = mesh(3, 1);
    changed(&mut dictionary, stand(1, MemberState::Suspect));
    assert_eq!(dictionary.unserved_count(), 16);
    let command = recreate(&dictionary, "2", None);
    assert!(refused(&mut dictionary, command.clone()).contains("is silent"));
    changed(&mut dictionary, bury(1, 1));
    let events = changed(&mut dictionary, command);
    assert_eq!(events[0].kind, EventKind::RangesLost);
    let chain = dictionary.chain(RangeId(0));
    assert_eq!((chain.generation, chain.revived), (Generation(2), None));
    assert_eq!(dictionary.unserved_count(), 15);
}

#[test]
fn a_lost_range_is_recreated_from_the_newest_surviving_copy() {
    let mut dictionary = mesh(4, 3);
    for to in ["1 2l", "1 2", "1 2 3l", "1 2 3", "1 3", "3"] {
        chain(&mut dictionary, to);
    }
    let former: Vec<_> = dictionary.chain(RangeId(0)).former.iter().map(|copy| (copy.node.0, copy.until.0)).collect();
    assert_eq!(former, [(1, 6), (2, 5)], "newest first");
    changed(&mut dictionary, bury(3, 1));
    for (to, from) in [("4", None), ("2", Some(2)), ("4", Some(1))] {
        let command = recreate(&dictionary, to, from);
        refused(&mut dictionary, command);
    }
    changed(&mut dictionary, Command::Admit(candidate(1, 2)));
    let command = recreate(&dictionary, "2", Some(2));
    changed(&mut dictionary, command);
    let chain = dictionary.chain(RangeId(0));
    assert_eq!((chain.revived, chain.former.len()), (Some(NodeId(2)), 0));
}

#[test]
fn former_replicas_are_forgotten_once_the_range_is_fully_replicated() {
    let mut dictionary = mesh(3, 2);
    for to in ["1 2l", "1 2", "2"] {
        chain(&mut dictionary, to);
    }
    assert_eq!(dictionary.chain(RangeId(0)).former.len(), 1);
    chain(&mut dictionary, "2 3l");
    assert_eq!(dictionary.chain(RangeId(0)).former.len(), 1);
    chain(&mut dictionary, "2 3");
    assert_eq!(dictionary.chain(RangeId(0)).former.len(), 0);
}

#[test]
fn valid_settings_are_applied_and_invalid_ones_refused() {
    let mut dictionary = mesh(1, 2);
    let set = |key: &str, value: &str| Command::Configure { key: key.into(), value: value.into() };
    changed(&mut dictionary, set("replication.factor", "3"));
    changed(&mut dictionary, set("replication.min_copies", "2"));
    changed(&mut dictionary, set("replication.give_up", "10s"));
    changed(&mut dictionary, set("node_expiry", "1h"));
    changed(&mut dictionary, set("election.voters", "3"));
    assert_eq!((dictionary.settings.factor, dictionary.settings.min_copies, dictionary.settings.voters), (3, 2, 3));
    for (key, value) in [
        ("replication.factor", "1"),
        ("replication.factor", "many"),
        ("replication.give_up", "100ms"),
        ("node_expiry", "1s"),
        ("node_expiry", "8s"),
        ("replication.repair_after", "18446744073709551615s"),
        ("failure_timeout", "3s"),
        ("clock_drift", "1%"),
        ("colour", "blue"),
        ("election.voters", "3"),
    ] {
        refused(&mut dictionary, set(key, value));
    }
}

#[test]
fn changes_and_snapshots_are_small() {
    let settings = MeshSettings { factor: 3, ..MeshSettings::default() };
    let mut dictionary = Dictionary::bootstrap(MeshId(u128::MAX), settings, candidate(1, 1 << 40));
    let incarnation = Incarnation(1 << 40);
    for id in 2..=50u64 {
        let id = id << 50 | id;
        changed(&mut dictionary, Command::Admit(candidate(id, incarnation.0)));
    }
    let nodes: Vec<NodeId> = dictionary.roster.keys().copied().collect();
    let lost = |index: usize| Cause::Lost { node: nodes[index % 50], evidence: "no beacon for 512 ms".into() };
    for round in 1..5u64 {
        let change = |index: usize| {
            let mut holders = dictionary.chains[index].holders.clone();
            if round % 2 == 1 {
                let node = nodes[1 + (index + round as usize) % 49];
                holders.push(Replica { node, incarnation, state: ReplicaState::Loading });
            } else {
                holders.last_mut().expect("never empty").state = ReplicaState::Serving;
            }
            let range = RangeId(index as u16);
            let expected = dictionary.chain(range).epoch;
            SetChain { range, expected, holders, anew: false, cause: lost(index) }
        };
        let changes: Vec<SetChain> = (0..1024).map(change).collect();
        let size = codec::encode(&Command::SetChains(changes[..1].to_vec())).len();
        assert!(size < 200, "one range's change takes {size} bytes");
        changed(&mut dictionary, Command::SetChains(changes));
    }
    assert_eq!(dictionary.under_replicated_count(), 0);
    let bytes = codec::encode(&dictionary);
    assert!(bytes.len() < 64 * 1024, "{} bytes", bytes.len());
    assert_eq!(codec::decode::<Dictionary>(&bytes).expect("a valid snapshot"), dictionary);
}

fn any_command() -> impl Strategy<Value = Command> {
    let node = 1..6u64;
    let incarnation = 1..4u64;
    let replica = (1..6u64, 1..3u64, 0..3u8).prop_map(|(node, incarnation, state)| Replica {
        node: NodeId(node),
        incarnation: Incarnation(incarnation),
        state: [ReplicaState::Serving, ReplicaState::Loading, ReplicaState::Leaving][state as usize],
    });
    let change = (0..16u16, 1..6u64, prop::collection::vec(replica, 1..4), any::<bool>()).prop_map(
        |(range, epoch, holders, anew)| SetChain {
            range: RangeId(range),
            expected: Epoch(epoch),
            holders,
            anew,
            cause: if anew {
                Cause::BegunAnew { from: None, lost: Vec::new(), damaged: Vec::new() }
            } else {
                Cause::Placement
            },
        },
    );
    prop_oneof![
        2 => (node.clone(), incarnation.clone()).prop_map(|(node, incarnation)| Command::Admit(candidate(node, incarnation))),
        1 => node.clone().prop_map(|node| stand(node, MemberState::Suspect)),
        1 => node.clone().prop_map(|node| stand(node, MemberState::Up)),
        1 => (node.clone(), incarnation).prop_map(|(node, incarnation)| bury(node, incarnation)),
        1 => node.prop_map(remove),
        20 => prop::collection::vec(change, 1..12).prop_map(Command::SetChains),
    ]
}

proptest! {
    #[test]
    fn whatever_is_proposed_the_counts_equal_a_full_scan(
        commands in prop::collection::vec(any_command(), 1..150)
    ) {
        let mut dictionary = mesh(3, 2);
        for command in commands {
            let before = dictionary.clone();
            let (applied, _) = dictionary.apply(&command);
            prop_assert_eq!(matches!(applied, Applied::Changed(_)), dictionary != before);
            prop_assert_eq!(&dictionary.counts, &Counts::of(&dictionary.chains));
            prop_assert_eq!(dictionary.unserved_count(), dictionary.unserved_ranges().count());
            let short = dictionary.chains.iter().filter(|chain| chain.serving().count() < 2).count();
            prop_assert_eq!(dictionary.under_replicated_count(), short);
            for (range, chain) in dictionary.ranges() {
                prop_assert!(chains::well_formed(&chain.holders).is_ok());
                prop_assert!(chain.changed <= dictionary.version);
                prop_assert!(chain.epoch >= before.chain(range).epoch);
            }
            let again: Dictionary = codec::decode(&codec::encode(&dictionary)).expect("own bytes");
            prop_assert_eq!(again, dictionary.clone());
        }
    }
}
