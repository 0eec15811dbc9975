//! Raft entries, their commands, and snapshots of the dictionary.

use std::sync::Arc;
use std::time::Duration;

use keyval_acl::{User, UserChange, UserEdit};
use keyval_dictionary::history::{History, Topic};
use keyval_dictionary::{Dictionary, decode_snapshot, encode_snapshot};
use keyval_messages::config::ConfigChange;
use keyval_messages::election::{Entry, HardState, MembershipChange, Payload};
use keyval_messages::events::EventKind;
use keyval_messages::ownership::{
    Applied, Cause, Command, GiveUp, MemberState, NodeDescriptor, OnTotalLoss, Pause, PlacementOverrides, Replica,
    ReplicaState, ReplicationMode, Role, SetChain, VoterPreference,
};
use keyval_messages::peer::PeerKey;
use keyval_messages::scripts::{Function, Library, RestorePolicy, ScriptChange, ScriptFlags};
use keyval_types::{Epoch, Eviction, FeatureLevel, KeyspaceEvents, NodeId, RangeId};
use keyval_wire::codec;

use super::golden::{Golden, case, wrap};
use super::samples::*;

const PAUSE: Pause = Pause { by: B, since_ms: 1000, for_ms: Some(20) };

fn part() -> PlacementOverrides {
    PlacementOverrides { weight: Some(300), zone: Some("west".into()) }
}

fn set_chain(range: u16, epoch: u64, holders: &[(NodeId, ReplicaState)], cause: Cause) -> SetChain {
    let holders = holders.iter().map(|&(node, state)| Replica { node, incarnation: LIFE, state }).collect();
    let anew = matches!(cause, Cause::BegunAnew { .. });
    SetChain { range: RangeId(range), expected: Epoch(epoch), holders, anew, cause }
}

#[test]
fn log_entries_keep_their_bytes() {
    let (node, incarnation) = (A, LIFE);
    let holders = [(A, ReplicaState::Serving), (B, ReplicaState::Loading)];
    let chains = vec![
        set_chain(1, 7, &holders, Cause::Placement),
        set_chain(2, 8, &holders[..1], Cause::BegunAnew { from: None, lost: vec![C], damaged: Vec::new() }),
        set_chain(3, 9, &holders, Cause::Placement),
    ];
    let commands = variants!(Command:
        Admit(candidate(A)),
        Stand { node, incarnation, standing: MemberState::Suspect, evidence: "why".into() },
        Bury { node, incarnation, cause: Cause::Expired(A) },
        Remove { node, cause: Cause::Dropped(A) },
        SetChains(chains),
        Configure { key: "node_expiry".into(), value: "1h".into() },
        Pause(Some(PAUSE)),
        Drain { node, drains: true },
        Enfranchise { node, franchise: VoterPreference::Votes },
        Assign { node, part: part() },
        RaiseFeatureLevel(FeatureLevel(2)),
        CreateRanges { first: RangeId(16), chains: vec![vec![Replica { node, incarnation, state: ReplicaState::Serving }]] },
        ChangeScripts { revision: 4, change: ScriptChange::FlushScripts },
        ChangeConfig(Vec::new()),
        SetPeerKey(PeerKey([7; 32])),
        ChangeUsers(UserChange { id: 7, revision: 4, edit: UserEdit::Delete(Vec::new()) }),
        Timed {
            wall_ms: EXPIRY_MS,
            observations: vec![observations(EventKind::CommanderLost)],
            command: Some(Box::new(Command::Pause(None))),
        },
    );
    let payloads = variants!(Payload:
        Empty,
        Command(codec::encode(&Command::Pause(None))),
        Seats(MembershipChange { voters: vec![A], learners: vec![B], gone: vec![C], why: "why".into() }),
    );
    let causes = variants!(Cause:
        Founded,
        Placement,
        Lost { node, evidence: "why".into() },
        Restarted(A),
        Expired(A),
        Dropped(A),
        CaughtUp(A),
        HandedOver { from: A, to: B },
        CalledOff,
        Left(A),
        BegunAnew { from: Some(A), lost: vec![B], damaged: Vec::new() },
        Drained(A),
        Recalled { from: A, lost: vec![B], damaged: Vec::new(), is_intact: false },
        Created,
    );
    Golden::open("log.txt")
        .cbor(commands)
        .cbor(wrap(payloads, |payload| Entry { index: 91, term: TERM, payload }))
        .cbor(case("HardState", HardState { term: TERM, vote: Some(A), commit: 90 }))
        .cbor(causes)
        .cbor(variants!(MemberState as Standing: Joining, Up, Suspect, Draining))
        .cbor(variants!(ReplicaState as HolderState: Loading, Serving, Leaving))
        .cbor(variants!(VoterPreference as Franchise: Any, Votes, Learns))
        .cbor(variants!(Role: Drone, Witness))
        .cbor(variants!(GiveUp: ByCopies, Never, After(Duration::from_secs(3))))
        .cbor(variants!(ReplicationMode: Value, Command))
        .cbor(variants!(OnTotalLoss: Recover, Wait))
        .finish();
}

pub fn apply(dictionary: &mut Dictionary, command: &Command) {
    let (applied, _) = dictionary.apply(command);
    assert!(matches!(applied, Applied::Changed(_)), "{command:?}: {applied:?}");
}

/// A dictionary that uses every field of the snapshot format.
pub fn dictionary() -> Dictionary {
    use ReplicaState::{Loading, Serving};
    let mut dictionary = Dictionary::bootstrap_at(FeatureLevel::BASE, MESH, settings(), candidate(A));
    let lost = Cause::Lost { node: A, evidence: "why".into() };
    let commands = [
        Command::Admit(candidate(B)),
        Command::Admit(candidate(C)),
        Command::Stand { node: B, incarnation: LIFE, standing: MemberState::Up, evidence: "heard".into() },
        Command::Remove { node: C, cause: Cause::Dropped(C) },
        Command::Assign { node: B, part: part() },
        Command::Enfranchise { node: B, franchise: VoterPreference::Votes },
        Command::SetChains(vec![set_chain(1, 1, &[(A, Serving), (B, Loading)], Cause::Placement)]),
        Command::SetChains(vec![set_chain(1, 2, &[(A, Serving), (B, Serving)], Cause::CaughtUp(B))]),
        Command::SetChains(vec![set_chain(1, 3, &[(B, Serving)], lost)]),
        Command::Drain { node: A, drains: true },
        Command::Bury { node: A, incarnation: LIFE, cause: Cause::Expired(A) },
        Command::SetChains(vec![set_chain(
            2,
            1,
            &[(B, Serving)],
            Cause::BegunAnew { from: None, lost: vec![A], damaged: Vec::new() },
        )]),
        Command::Pause(Some(PAUSE)),
    ];
    commands.iter().for_each(|command| apply(&mut dictionary, command));
    dictionary
}

#[test]
fn snapshots_keep_their_bytes() {
    let mut raised = dictionary();
    apply(&mut raised, &Command::RaiseFeatureLevel(FeatureLevel(2)));
    let mut pinned = dictionary();
    let holder = Replica { node: B, incarnation: LIFE, state: ReplicaState::Serving };
    apply(&mut pinned, &Command::RaiseFeatureLevel(FeatureLevel::TRANSACTIONS));
    apply(&mut pinned, &Command::CreateRanges { first: RangeId(16), chains: vec![vec![holder]] });
    apply(&mut pinned, &Command::Configure { key: "databases.pin_zero".into(), value: "true".into() });
    let mut upgraded = dictionary();
    apply(&mut upgraded, &Command::RaiseFeatureLevel(FeatureLevel::COMPATIBILITY));
    Golden::open("snapshot.txt")
        .cbor(case("Snapshot", snapshot(vec![1, 2])))
        .cbor(case("Dictionary/level-1", dictionary()))
        .cbor(case("Dictionary/level-2", raised))
        .cbor(case("Dictionary/pinned", pinned))
        .cbor(case("Dictionary/compatibility", upgraded))
        .finish();
}

#[test]
fn scripts_keep_their_bytes() {
    let flags = [&b"no-writes"[..], b"no-cluster"].into_iter().try_fold(ScriptFlags::default(), ScriptFlags::with);
    let function = Function { name: "F".into(), description: Some("why".into()), flags: flags.expect("known flags") };
    let functions = [("f".into(), function)].into();
    let library = Library { name: "lib".into(), sha: "c3".into(), source: "three".into(), functions };
    let changes = variants!(ScriptChange:
        FlushScripts,
        Load { sha: "a1".into(), source: "one".into() },
        Cache { flushes: 1, scripts: vec![("b2".into(), "two".into())] },
        AddLibraries { libraries: vec![library], policy: RestorePolicy::Append },
        DeleteLibrary("lib".into()),
    );
    let mut dictionary = Dictionary::bootstrap_at(FeatureLevel::TRANSACTIONS, MESH, settings(), candidate(A));
    for (revision, (_, change)) in (0..).zip(&changes[..4]) {
        apply(&mut dictionary, &Command::ChangeScripts { revision, change: change.clone() });
    }
    Golden::open("scripts.txt")
        .cbor(changes)
        .cbor(variants!(RestorePolicy: Append, Replace, Flush))
        .cbor(case("Dictionary/scripts", dictionary))
        .finish();
}

#[test]
fn runtime_config_keeps_its_bytes() {
    let changes = variants!(ConfigChange:
        MaxMemory(Some(1 << 30)),
        Eviction(Some(Eviction::Idlest)),
        IdleTimeout(Some(60)),
        MaxClients(Some(100)),
        KeyspaceEvents(KeyspaceEvents::parse(b"Ex").expect("known letters")),
        Remember { name: "hz".into(), value: "20".into() },
    );
    let mut dictionary = Dictionary::bootstrap_at(FeatureLevel::TRANSACTIONS, MESH, settings(), candidate(A));
    apply(&mut dictionary, &Command::ChangeConfig(changes.iter().map(|(_, change)| change.clone()).collect()));
    let policies = Eviction::ALL.into_iter().map(|(name, policy)| (format!("Eviction/{name}"), policy));
    Golden::open("config.txt")
        .cbor(changes)
        .cbor(policies.collect())
        .cbor(case("Dictionary/config", dictionary))
        .finish();
}

#[test]
fn the_stored_peer_key_keeps_its_bytes_and_never_changes() {
    let mut dictionary = Dictionary::bootstrap_at(FeatureLevel::SECURITY, MESH, settings(), candidate(A));
    apply(&mut dictionary, &Command::SetPeerKey(PeerKey([7; 32])));
    assert!(matches!(dictionary.apply(&Command::SetPeerKey(PeerKey([8; 32]))).0, Applied::Nothing(_)));
    Golden::open("stored-peer-key.txt").cbor(case("Dictionary/peer_key", dictionary)).finish();
}

/// A build of an earlier level ignores the host, and all nodes must have the same roster.
#[test]
fn a_host_keeps_its_bytes_and_is_on_the_roster_only_from_its_level_on() {
    let node = NodeDescriptor { host: "rack-7.example".into(), ..candidate(B) };
    let admit = Command::Admit(node.clone());
    let mut dictionary = Dictionary::bootstrap_at(FeatureLevel::STEADY_ENDPOINTS, MESH, settings(), candidate(A));
    apply(&mut dictionary, &admit);
    assert_eq!(dictionary.roster[&B].node, candidate(B));
    assert!(dictionary.matches_roster(&node));
    apply(&mut dictionary, &Command::RaiseFeatureLevel(FeatureLevel::HOSTS));
    assert!(!dictionary.matches_roster(&node));
    apply(&mut dictionary, &admit);
    assert_eq!(dictionary.roster[&B].node, node);
    Golden::open("hosts.txt").cbor(case("Command::Admit", admit)).cbor(case("Dictionary/host", dictionary)).finish();
}

#[test]
fn the_verdict_of_a_recovery_and_its_damaged_ranges_keep_their_bytes() {
    let range = RangeId(1);
    let recalled = |damaged, is_intact| Cause::Recalled { from: A, lost: vec![A], damaged, is_intact };
    let mut dictionary = Dictionary::bootstrap_at(FeatureLevel::RECOVERY_VERDICTS, MESH, settings(), candidate(A));
    let incarnation = LIFE.next();
    apply(&mut dictionary, &Command::Admit(NodeDescriptor { incarnation, ..candidate(A) }));
    let holders = vec![Replica { node: A, incarnation, state: ReplicaState::Serving }];
    let expected = dictionary.chain(range).epoch;
    let recovery = SetChain { range, expected, holders, anew: true, cause: recalled(vec![range], false) };
    apply(&mut dictionary, &Command::SetChains(vec![recovery]));
    assert_eq!(dictionary.operations().damaged_ranges(), &[range].into());
    let health = keyval_messages::ownership::CopyHealth { intact: vec![range], damaged: vec![RangeId(2)] };
    Golden::open("recoveries.txt")
        .cbor(case("Cause::Recalled/intact", recalled(Vec::new(), true)))
        .cbor(case("Cause::BegunAnew/damaged", Cause::BegunAnew { from: None, lost: vec![A], damaged: vec![range] }))
        .cbor(case("CopyHealth", health))
        .cbor(case("Proposal::AcceptLoss", keyval_messages::node::Proposal::AcceptLoss(vec![range])))
        .cbor(case("Dictionary/damaged", dictionary))
        .finish();
}

#[test]
fn users_keep_their_bytes() {
    let rules = "on >p skip-sanitize-payload %R~a* &c db=0,3 +@read -get (~* &* +@all)".split(' ').map(str::as_bytes);
    let user = User::default().with_rules(&rules.collect::<Vec<_>>(), &keyval_dispatch::acl::find_name).expect("valid");
    let edits = variants!(UserEdit:
        Replace([("old".into(), User::default())].into()),
        Put("app".into(), user.clone()),
        Delete(vec!["old".into()]),
    );
    let mut dictionary = Dictionary::bootstrap_at(FeatureLevel::SECURITY, MESH, settings(), candidate(A));
    for (revision, (_, edit)) in (0..).zip(&edits) {
        apply(&mut dictionary, &Command::ChangeUsers(UserChange { id: 7 + revision, revision, edit: edit.clone() }));
    }
    Golden::open("users.txt").cbor(edits).cbor(case("Dictionary/users", dictionary)).finish();
}

#[test]
fn the_event_history_keeps_its_bytes() {
    let mut dictionary = Dictionary::bootstrap_at(FeatureLevel::OBSERVABILITY, MESH, settings(), candidate(A));
    let (mut history, command) = (History::default(), Command::Admit(candidate(B)));
    history.record_observed(EXPIRY_MS, &[observations(EventKind::Noticed)], &dictionary);
    history.record_applied(EXPIRY_MS, &command, &dictionary.apply(&command).1);
    let kinds = variants!(EventKind:
        CommanderElected, CommanderLost, NodeAdmitted, NodeUp, NodeSuspect, NodeLost, NodeRemoved, SeatsChanged,
        ChainsChanged, RangesLost, SettingChanged, Noticed, NodeDraining, ClockSkew,
    );
    let encode = |(dictionary, history): &(Dictionary, Arc<History>)| encode_snapshot(dictionary, history);
    let decode = |bytes: &[u8], _: &_| decode_snapshot(bytes).expect("a snapshot");
    Golden::open("history.txt")
        .cbor(kinds)
        .cbor(variants!(Topic: Failure, Move, Change, Notice))
        .cbor(case("Command::Timed/empty", Command::Timed { wall_ms: 1, observations: Vec::new(), command: None }))
        .check(case("Dictionary/history", (dictionary, Arc::new(history))), encode, decode)
        .finish();
}

#[test]
fn the_slot_map_keeps_its_bytes() {
    let mut dictionary = Dictionary::bootstrap_at(FeatureLevel::SLOT_OWNERS, MESH, settings(), candidate(A));
    apply(&mut dictionary, &Command::Admit(candidate(B)));
    let ranges = [A, B].repeat(dictionary.sharded_ranges() / 2);
    let owners = keyval_messages::node::SlotOwners { drones: [(A, 100), (B, 100)].into(), ranges };
    let proposal = keyval_messages::node::Proposal::AssignSlots(owners);
    dictionary.apply_proposal(&proposal);
    assert_eq!(dictionary.primary_of(RangeId(1)), Some(A), "the founder stands in until the owner is up");
    Golden::open("slots.txt")
        .cbor(case("Proposal::AssignSlots", proposal))
        .cbor(case("Dictionary/slots", dictionary))
        .finish();
}
