//! Tests of the `MESH` replies, for a three-node mesh in various states.

use std::sync::Arc;

use serde::de::DeserializeOwned;

use super::*;
use keyval_dictionary::Dictionary;
use keyval_messages::election::Membership;
use keyval_messages::events::{Event, EventKind};
use keyval_messages::heartbeat::FullNodes;
use keyval_messages::ownership::{
    Addresses, Cause, Chain, GiveUp, Member, MemberState, MeshSettings, Replica, ReplicaState, Role,
};
use keyval_messages::status::{EventStatus, Explanation, Location, Map, Nodes, WatchReply};
use keyval_types::{Epoch, Generation, Incarnation, Instant, MeshId, RangeId, Slot, Term, Version};

const RANGES: u16 = 16;

struct World {
    me: NodeDescriptor,
    published: Option<Published>,
    leases: Leases,
    ailing: BTreeMap<NodeId, Vec<HealthProblem>>,
    progress: Option<Progress>,
    forecast: Forecast,
    full: FullNodes,
    skewed_clocks: BTreeMap<NodeId, i64>,
    chronicle: EventLog,
}

fn candidate(number: u64) -> NodeDescriptor {
    let address = |base: u64| format!("127.0.0.1:{}", base + number);
    NodeDescriptor {
        id: NodeId(0xabcd_0000_0000_0000 + number),
        incarnation: Incarnation(5),
        name: format!("node-{number}"),
        addresses: Addresses {
            peer: address(16_233),
            client: address(6_233),
            cluster: address(7_233),
            console: address(8_233),
        },
        zone: String::new(),
        host: String::new(),
        weight: 100,
        role: Role::Drone,
        archives: false,
        shares: false,
    }
}

fn id(number: u64) -> NodeId {
    candidate(number).id
}

fn replica(number: u64, state: ReplicaState) -> Replica {
    Replica { node: id(number), incarnation: Incarnation(5), state }
}

impl World {
    /// Three healthy nodes, each of which heads a contiguous third of the ranges.
    fn healthy() -> Self {
        let member = |number: u64| Member::new(number as u16, candidate(number), MemberState::Up);
        let chain = |range: u64| Chain {
            epoch: Epoch(4),
            generation: Generation(1),
            changed: Version(9),
            holders: vec![replica(1 + range * 3 / u64::from(RANGES), ReplicaState::Serving)],
            former: Vec::new(),
            revived: None,
            begun: Epoch(0),
            cause: Cause::Placement,
        };
        let dictionary = Dictionary::from_parts(
            MeshId(7),
            Version(9),
            MeshSettings { factor: 1, ranges: RANGES, ..MeshSettings::default() },
            (1..=3).map(|number| (id(number), member(number))).collect(),
            (0..u64::from(RANGES)).map(|range| Arc::new(chain(range))).collect(),
        );
        let published = Published {
            dictionary: Arc::new(dictionary),
            term: Term(3),
            commander: Some(id(2)),
            commanding: false,
            seats: Membership { voters: vec![id(1), id(2), id(3)], ..Membership::default() },
        };
        Self {
            me: candidate(1),
            published: Some(published),
            leases: Leases::default(),
            ailing: BTreeMap::new(),
            progress: None,
            forecast: Forecast::default(),
            full: BTreeMap::new(),
            skewed_clocks: BTreeMap::new(),
            chronicle: EventLog::new(10),
        }
    }

    fn published(&mut self) -> &mut Published {
        self.published.as_mut().unwrap()
    }

    fn dictionary(&mut self) -> &mut Dictionary {
        Arc::make_mut(&mut self.published().dictionary)
    }

    fn chain(&mut self, range: usize) -> &mut Chain {
        Arc::make_mut(&mut self.dictionary().chains[range])
    }

    /// Recomputes the derived counts after a test has edited the dictionary directly.
    fn recount(&mut self) {
        let Dictionary { mesh, version, settings, roster, chains, .. } = self.dictionary().clone();
        *self.dictionary() = Dictionary::from_parts(mesh, version, settings, roster, chains);
    }

    fn stand(&mut self, number: u64, standing: MemberState) {
        self.dictionary().roster.get_mut(&id(number)).unwrap().standing = standing;
    }

    fn view(&self) -> View<'_> {
        View {
            now: Now { instant: Instant(1_000), wall_ms: 1 },
            me: &self.me,
            published: self.published.as_ref(),
            leases: Some(&self.leases),
            ailing: &self.ailing,
            progress: self.progress,
            forecast: Some(&self.forecast),
            full: &self.full,
            evicts: false,
            asking: &[],
            idle_meshes: &[],
            security_problems: &[],
            data_size: None,
            notices: &[],
            tls: None,
            skewed_clocks: &self.skewed_clocks,
            chronicle: &self.chronicle,
            clearance: Clearance::Admin,
        }
    }

    fn ask(&self, line: &str) -> Answer {
        let Action::Answer(answer) = self.dispatch(line) else { panic!("{line} changes the key groups") };
        answer
    }

    fn dispatch(&self, line: &str) -> Action {
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        dispatch(&self.view(), &words)
    }

    fn json<T: DeserializeOwned>(&self, line: &str) -> T {
        match self.ask(line) {
            Answer::Reply(Reply::Bulk(bytes)) => serde_json::from_slice(&bytes).unwrap(),
            other => panic!("{line}: {other:?}"),
        }
    }

    fn refusal(&self, line: &str) -> String {
        match self.ask(line) {
            Answer::Reply(Reply::Error(text)) => text.into_owned(),
            other => panic!("{line}: {other:?}"),
        }
    }

    /// The codes of the serious problems, a bar, and the codes of the others.
    fn codes(&self) -> String {
        let status = status(&self.view());
        let of = |grave| {
            let found = status.problems.iter().filter(|problem| problem.grave == grave);
            found.map(|problem| problem.code.as_str()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(status.well, of(true).is_empty());
        format!("{} | {}", of(true), of(false))
    }

    fn doing(&self, code: &str) -> String {
        status(&self.view()).problems.into_iter().find(|problem| problem.code == code).expect(code).doing
    }
}

#[test]
fn a_healthy_mesh_has_no_problems() {
    let world = World::healthy();
    let status: Status = world.json("MESH STATUS");
    assert!(status.well && status.problems.is_empty(), "{status:?}");
    assert_eq!((status.ranges.total, status.ranges.served, status.nodes.up, status.term), (16, 16, 3, 3));
    assert_eq!(status.commander.unwrap().client, "127.0.0.1:6235");
    assert_eq!((status.me.name.as_str(), status.state.as_str()), ("node-1", "up"));
}

#[test]
fn a_node_without_a_mesh_says_what_it_waits_for() {
    let mut world = World::healthy();
    world.published = None;
    let asking = ["10.0.0.1:16234".to_owned()];
    let view = View { asking: &asking, ..world.view() };
    let found = &status(&view).problems[0];
    assert_eq!((found.code.as_str(), found.grave), ("no-mesh", true));
    assert!(found.doing.contains("10.0.0.1:16234"));
    assert!(world.refusal("MESH MAP").starts_with("NOMESH "));
    assert!(world.refusal("MESH DROP node-2").starts_with("NOMESH "));
    let nodes: Nodes = world.json("MESH NODES");
    assert_eq!((nodes.nodes.len(), nodes.nodes[0].state.as_str()), (1, "joining"));
}

#[test]
fn a_lost_drone_is_reported_with_its_ranges_and_their_repair() {
    let mut world = World::healthy();
    world.stand(3, MemberState::Suspect);
    assert_eq!(world.codes(), "node-suspect ranges-unserved | ");
    assert!(world.doing("ranges-unserved").contains("silent for 2s"), "{}", world.doing("ranges-unserved"));
    assert!(!world.doing("node-suspect").contains("learner"), "this mesh has no learner");
    world.published().seats.learners.push(id(4));
    assert!(world.doing("node-suspect").contains("a learner replaces it as a voter after 5s"));
    world.published().seats.learners.clear();
    // With several replicas, a silent node is never declared dead.
    world.dictionary().settings.give_up = GiveUp::Never;
    assert!(world.doing("ranges-unserved").contains("keyval ctl drop"));
    // Without a commander, the status promises no repair.
    world.published().commander = None;
    assert_eq!(world.codes(), "no-commander node-suspect ranges-unserved ranges-unserved ranges-unserved | ");
    assert_eq!(world.json::<Status>("MESH STATUS").ranges.served, 0, "sole replicas need a commander's lease");
    assert_eq!(world.doing("ranges-unserved"), "nothing until a commander is elected");
    assert!(world.doing("no-commander").contains("2 of 3 must reach each other"));
}

#[test]
fn a_range_whose_head_has_restarted_is_not_served() {
    let mut world = World::healthy();
    world.dictionary().roster.get_mut(&id(3)).unwrap().node.incarnation = Incarnation(6);
    let status: Status = world.json("MESH STATUS");
    assert!(!status.well && status.ranges.unserved == 5, "{status:?}");
    let problem = &status.problems[0];
    assert_eq!(problem.what, "5 ranges (11-15), headed by node-3: not served");
}

#[test]
fn a_restarted_node_with_a_stale_dictionary_does_not_report_itself_up() {
    let mut world = World::healthy();
    world.me.incarnation = Incarnation(6);
    let status: Status = world.json("MESH STATUS");
    assert_eq!((status.state.as_str(), status.well), ("joining", false));
    let nodes: Nodes = world.json("MESH NODES");
    assert_eq!(nodes.nodes.iter().map(|node| &node.state).collect::<Vec<_>>(), ["joining", "up", "up"]);
}

#[test]
fn changes_in_progress_are_reported_but_not_serious() {
    let mut world = World::healthy();
    world.chain(0).holders.push(replica(2, ReplicaState::Loading));
    world.chain(1).holders[0].state = ReplicaState::Leaving;
    world.stand(2, MemberState::Joining);
    world.chain(1).holders.push(replica(1, ReplicaState::Serving));
    world.published().seats = Membership { voters: vec![id(1)], outgoing: vec![id(2)], ..Membership::default() };
    world.me.addresses.client = "10.0.0.9:6234".into();
    world.dictionary().chains.truncate(2);
    world.recount();
    world.progress = Some(Progress { done: 3, left: 9, bytes: 12_300_000, rate: 4_000_000, remaining_s: Some(31) });
    assert_eq!(
        world.codes(),
        " | node-joining ranges-moving ranges-loading ranges-leaving few-voters seats-changing address-differs"
    );
}

#[test]
fn a_change_of_the_failure_timeout_names_the_silent_node_that_it_waits_for() {
    let mut world = World::healthy();
    let what = |world: &World| {
        let problems = status(&world.view()).problems;
        problems.into_iter().find(|problem| problem.code == "settings-changing").map(|problem| problem.what)
    };
    assert!(what(&world).is_none());
    let change =
        keyval_messages::ownership::Command::Configure { key: "failure_timeout".into(), value: "200ms".into() };
    let _ = world.dictionary().apply(&change);
    assert!(what(&world).is_some_and(|what| what.ends_with("is in progress")));
    world.stand(3, MemberState::Suspect);
    assert!(what(&world).is_some_and(|what| what.ends_with("waits for node-3")));
}

#[test]
fn moves_are_reported_with_their_bytes_and_remaining_time() {
    let mut world = World::healthy();
    world.progress = Some(Progress { done: 3, left: 9, bytes: 12_300_000, rate: 4_000_000, remaining_s: Some(31) });
    let status: Status = world.json("MESH STATUS");
    assert_eq!(status.progress, world.progress);
    assert_eq!(status.problems[0].what, "ranges are being moved: 3 of 12 ranges moved, 12.3 MB streamed");
    assert_eq!(world.doing("ranges-moving"), "4.0 MB/s, about 31s to go");
}

#[test]
fn the_replica_of_a_node_that_has_restarted_counts_as_missing() {
    let mut world = World::healthy();
    world.dictionary().settings.factor = 2;
    for range in 0..usize::from(RANGES) {
        world.chain(range).holders = vec![replica(1, ReplicaState::Serving), replica(2, ReplicaState::Serving)];
    }
    assert!(!world.codes().contains("few-copies"), "{}", world.codes());
    world.chain(0).holders[1].incarnation = Incarnation(4);
    assert!(world.codes().contains("few-copies"), "{}", world.codes());
}

#[test]
fn missing_replicas_lost_majorities_and_node_faults_are_reported() {
    let mut world = World::healthy();
    world.dictionary().settings.factor = 2;
    assert_eq!(world.codes(), "few-copies | ");
    world.dictionary().settings.min_copies = 2;
    assert_eq!(world.codes(), "too-few-copies | ");
    let mut world = World::healthy();
    world.ailing.insert(id(2), vec![HealthProblem::Other("the disk is slow".into())]);
    world.leases.silent_after = Some(Instant(999));
    assert_eq!(world.codes(), "silenced node-ailing | ");
    let mut world = World::healthy();
    world.stand(2, MemberState::Suspect);
    world.stand(3, MemberState::Suspect);
    assert!(world.codes().contains("majority-at-risk"), "{}", world.codes());
}

#[test]
fn the_roster_shows_votes_and_shares() {
    let mut world = World::healthy();
    world.published().seats = Membership { voters: vec![id(1), id(2)], learners: vec![id(3)], ..Membership::default() };
    let nodes: Nodes = world.json("mesh nodes");
    let reported: Vec<_> =
        nodes.nodes.iter().map(|node| (node.name.as_str(), node.seat.as_str(), node.heads, node.commander)).collect();
    assert_eq!(
        reported,
        [("node-1", "voter", 6, false), ("node-2", "voter", 5, true), ("node-3", "learner", 5, false)]
    );
}

#[test]
fn the_map_merges_adjacent_ranges() {
    let map: Map = World::healthy().json("MESH MAP");
    let reported: Vec<_> = map.runs.iter().map(|run| (run.slots, run.holders[0].name.as_str(), run.served)).collect();
    assert_eq!(
        reported,
        [((0, 6143), "node-1", true), ((6144, 11_263), "node-2", true), ((11_264, 16_383), "node-3", true)]
    );
}

#[test]
fn a_key_is_located() {
    let location: Location = World::healthy().json("MESH LOCATE foo");
    assert_eq!((location.slot, location.range), (12_182, Slot(12_182).range(16).0));
    assert_eq!(location.head.unwrap().cluster, "127.0.0.1:7236");
}

#[test]
fn explain_shows_state_cause_and_events() {
    let mut world = World::healthy();
    let lost = Cause::Lost { node: id(2), evidence: "no heartbeat for 0.5s, probed in vain".into() };
    world.chain(12).cause = lost;
    let event = Event {
        kind: EventKind::ChainsChanged,
        term: Term(3),
        version: Version(9),
        node: Some(id(3)),
        ranges: vec![RangeId(7), RangeId(12), RangeId(13)],
        text: "node-3 takes over".into(),
    };
    world.chronicle.record(Now::default(), event.clone());
    // Events of another range, of a node that is not a replica, and of all ranges.
    let others = [
        Event { ranges: vec![RangeId(9)], ..event.clone() },
        Event { kind: EventKind::NodeSuspect, node: Some(id(77)), ranges: vec![], ..event.clone() },
        Event { kind: EventKind::CommanderElected, ranges: vec![], text: "node-3 commands".into(), ..event },
    ];
    for event in others {
        world.chronicle.record(Now::default(), event);
    }
    for what in ["range:12", "slot:12300", "12300"] {
        let explained: Explanation = world.json(&format!("MESH EXPLAIN {what}"));
        assert_eq!(explained.what, "range 12, slots 12288 to 13311");
        assert!(explained.now.iter().any(|line| line.contains("node-2 was lost: no heartbeat")), "{explained:?}");
        let EventStatus { ranges, kind, .. } = &explained.events[0];
        assert_eq!((ranges.as_str(), kind.as_str()), ("7, 12-13", "ChainsChanged"));
        let texts: Vec<&str> = explained.events.iter().map(|event| event.text.as_str()).collect();
        assert_eq!(texts, ["node-3 takes over", "node-3 commands"]);
    }
    for what in ["node-3", "node:node-3", "abcd000000000003"] {
        let explained: Explanation = world.json(&format!("MESH EXPLAIN {what}"));
        assert_eq!((explained.what.as_str(), explained.events.len()), ("drone node-3 (abcd000000000003)", 3));
    }
    assert!(world.refusal("MESH EXPLAIN range:16").contains("0 to 15"));
    assert!(world.refusal("MESH EXPLAIN abcd").contains("several"));
    assert!(world.refusal("MESH EXPLAIN nobody").contains("nobody"));
}

#[test]
fn explain_shows_a_failure_however_many_moves_have_followed() {
    let mut world = World::healthy();
    world.chronicle = EventLog::default();
    for kind in [EventKind::NodeSuspect].into_iter().chain([EventKind::ChainsChanged; 300]) {
        let event =
            Event { kind, term: Term(1), version: Version(1), node: Some(id(3)), ranges: vec![], text: "x".into() };
        world.chronicle.record(Now::default(), event);
    }
    let Explanation { events, .. } = world.json("MESH EXPLAIN node-3");
    assert_eq!((events.len(), events[0].kind.as_str(), events[49].number), (50, "NodeSuspect", 301));
}

#[test]
fn a_repair_that_would_not_fit_is_a_note_and_one_that_waits_says_why() {
    let mut world = World::healthy();
    world.forecast.cannot_repair = Some("node-2 is too small".into());
    assert_eq!(world.codes(), " | no-room-for-repair");
    world.forecast = Forecast { repair_waits: Some("node-2 is full".into()), ..Forecast::default() };
    world.dictionary().settings.factor = 2;
    assert!(world.doing("few-copies").starts_with("the repair waits, because node-2 is full"));
}

#[test]
fn a_skewed_clock_is_a_warning() {
    let mut world = World::healthy();
    world.skewed_clocks.insert(id(3), -3_600_000);
    let Status { well, problems, .. } = status(&world.view());
    assert_eq!((well, problems[0].code.as_str()), (true, "clock-skew"));
    assert_eq!(problems[0].what, "the clock of node-3 is 3600.0 s behind the commander's");
}

#[test]
fn orders_name_nodes_and_go_to_the_ownership_machine() {
    let world = World::healthy();
    let since_ms = world.view().now.wall_ms;
    assert_eq!(world.ask("MESH PAUSE"), Answer::Order(Order::Pause { since_ms, for_ms: None }));
    assert_eq!(world.ask("MESH RESUME"), Answer::Order(Order::Resume));
    assert_eq!(world.ask("MESH PAUSE 900"), Answer::Order(Order::Pause { since_ms, for_ms: Some(900) }));
    assert_eq!(world.ask("MESH RESUME BRIEF"), Answer::Order(Order::GoOn));
    assert!(world.refusal("MESH PAUSE soon").contains("not an integer"));
    assert_eq!(world.ask("MESH CHECK"), Answer::Check);
    assert_eq!(world.ask("MESH VERIFY"), Answer::Verify(None));
    assert_eq!(world.ask("MESH VERIFY slot:1024"), Answer::Verify(Some(RangeId(1))));
    assert!(world.refusal("MESH VERIFY node-1").contains("range:N"));
    assert_eq!(world.ask("MESH STEPDOWN"), Answer::Order(Order::StepDown { to: None }));
    assert_eq!(world.ask("MESH STEPDOWN node-3"), Answer::Order(Order::StepDown { to: Some(id(3)) }));
    assert_eq!(world.ask("MESH DROP node-3"), Answer::Order(Order::Drop { node: id(3) }));
    assert_eq!(world.ask("MESH DRAIN node-3"), Answer::Order(Order::Drain { node: id(3) }));
    assert_eq!(world.ask("MESH DRAIN node-3 DRYRUN"), Answer::Order(Order::Preview { drain: Some(id(3)) }));
    assert_eq!(world.ask("MESH ABORT node-3"), Answer::Order(Order::Abort { node: id(3) }));
    assert_eq!(world.ask("MESH PROMOTE node-3"), Answer::Order(Order::Promote { node: id(3) }));
    assert_eq!(world.ask("MESH DEMOTE node-3"), Answer::Order(Order::Demote { node: id(3) }));
    assert_eq!(world.ask("MESH WEIGHT node-3 250"), Answer::Order(Order::Weigh { node: id(3), weight: Some(250) }));
    assert_eq!(world.ask("MESH WEIGHT node-3 own"), Answer::Order(Order::Weigh { node: id(3), weight: None }));
    assert!(world.refusal("MESH WEIGHT node-3 heavy").contains("not an integer"));
    let zone = |zone: &str| Answer::Order(Order::Zone { node: id(3), zone: Some(zone.into()) });
    assert_eq!(world.ask("MESH ZONE node-3 east"), zone("east"));
    assert_eq!(world.ask("MESH ZONE node-3 none"), zone(""));
    assert_eq!(world.ask("MESH ZONE node-3 own"), Answer::Order(Order::Zone { node: id(3), zone: None }));
    assert_eq!(world.ask("MESH REBALANCE"), Answer::Order(Order::Rebalance));
    assert_eq!(world.ask("MESH REBALANCE dryrun"), Answer::Order(Order::Preview { drain: None }));
    assert!(world.refusal("MESH DRAIN node-3 SOON").starts_with("ERR "));
    assert_eq!(order_reply(Err("the commander lives".into())), Reply::error("REFUSED the commander lives"));
}

#[test]
fn watchers_get_missed_events_and_wait_for_new_ones() {
    let mut world = World::healthy();
    assert_eq!(world.ask("MESH WATCH"), Answer::Watch { after: 0 });
    let event = Event {
        kind: EventKind::Noticed,
        term: Term(1),
        version: Version(1),
        node: None,
        ranges: Vec::new(),
        text: "x".into(),
    };
    for _ in 0..12 {
        world.chronicle.record(Now::default(), event.clone());
    }
    let watched: WatchReply = world.json("MESH WATCH 0");
    assert_eq!((watched.missed, watched.events.len(), watched.last), (2, 10, 12));
    assert_eq!(world.ask("MESH WATCH 12"), Answer::Watch { after: 12 });
    // A cursor from an earlier incarnation starts at the beginning.
    let watched: WatchReply = world.json("MESH WATCH 500");
    assert_eq!((watched.missed, watched.events[0].number), (2, 3));
}

#[test]
fn unknown_subcommands_are_answered_with_help() {
    let world = World::healthy();
    assert!(matches!(world.ask("MESH HELP"), Answer::Reply(Reply::Array(_))));
    assert!(world.refusal("MESH CONQUER").starts_with("ERR "));
    assert!(world.refusal("MESH LOCATE").starts_with("ERR "));
}

#[test]
fn key_groups_change_only_through_their_own_subcommand() {
    let world = World::healthy();
    assert_eq!(world.dispatch("MESH GROUP KEEP jobs"), Action::ChangeGroups(GroupChange::Keep("jobs".into())));
    assert!(world.refusal("MESH CONFIGURE backup.change 00").contains("no setting"));
    assert!(world.refusal("MESH CONFIGURE groups.change 00").contains("no setting"));
}

#[test]
fn a_memory_rule_is_an_order() {
    let world = World::healthy();
    assert!(matches!(world.dispatch("MESH MEMORY SET DATABASE 1 POLICY allkeys-lru"), Action::ChangeGroups(_)));
    assert!(world.refusal("MESH MEMORY UNSET DATABASE 1").starts_with("ERR unknown subcommand"));
}

#[test]
fn a_pause_is_serious_unless_it_is_as_brief_as_that_of_a_backup() {
    for (for_ms, codes) in
        [(Some(1000), " | writes-paused"), (Some(60_000), "writes-paused | "), (None, "writes-paused | ")]
    {
        let mut world = World::healthy();
        let dictionary = Arc::make_mut(&mut world.published.as_mut().unwrap().dictionary);
        dictionary.paused = Some(keyval_messages::ownership::Pause { by: id(1), since_ms: 0, for_ms });
        assert_eq!(world.codes(), codes);
    }
}

#[test]
fn a_full_node_is_reported_and_is_serious_without_eviction() {
    let mut world = World::healthy();
    world.full = BTreeMap::from([(id(2), 1_013.into()), (NodeId(9), 1_200.into())]);
    assert_eq!(world.codes(), "memory-full | ");
    let found = &status(&world.view()).problems[0];
    assert_eq!(found.what, "node-2 uses 101% of its memory.max");
    assert!(found.doing.contains("refused"), "{}", found.doing);
    let status = status(&View { evicts: true, ..world.view() });
    assert!(status.well && status.problems[0].doing.contains("are evicted"));
    world.stand(2, MemberState::Suspect);
    assert!(!world.codes().contains("memory-full"), "{}", world.codes());
}

/// A session admits only subcommands that are in the table.
#[test]
fn every_subcommand_in_the_help_is_in_the_table() {
    let listed =
        HELP[1..HELP.len() - 1].iter().filter_map(|line| line.split(' ').next().filter(|name| !name.is_empty()));
    let listed: std::collections::BTreeSet<String> =
        listed.chain(["help"]).map(|name| format!("mesh|{}", name.to_lowercase())).collect();
    assert_eq!(listed, COMMANDS[0].subcommands.iter().map(|spec| spec.name.to_owned()).collect());
}
