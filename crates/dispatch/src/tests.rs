//! Tests of admission, routing and merging, and of the connection commands. tests/commands covers each command's replies.

mod groups;
mod layers;
mod memory_rules;
mod scans;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::connection::{need, run};
use super::view::{ConnectionState, Identity, PortKind, View};
use super::*;
use keyval_dictionary::Published;
use keyval_dictionary::{Dictionary, RemovedNode};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::{Change, Value};
use keyval_messages::client::Reply;
use keyval_messages::election::Membership;
use keyval_messages::ownership::{
    Addresses, Chain, MemberState, MeshSettings, NodeDescriptor, Replica, ReplicaState, Role,
};
use keyval_messages::request::RangeRequest;
use keyval_resp::Protocol;
use keyval_types::{Eviction, Incarnation, MeshId, NodeId, Now, RangeId, Term, Version};

const RANGES: usize = 64;

/// Runs a data command on a copy of the keyspace.
fn execute(keyspace: &Keyspace, now: Now, arguments: &[Bytes]) -> Executed {
    keyval_engine::commands::execute(&mut keyspace.clone(), now, arguments)
}

fn words(text: &str) -> Vec<Bytes> {
    text.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn planned(text: &str, reach: Reach<'_>) -> Result<Plan, Reply> {
    let words = words(text);
    plan(resolve(&words)?, words.into(), RANGES, reach)
}

fn many(text: &str) -> (Vec<RangeRequest>, Merge) {
    match planned(text, Reach::Mesh) {
        Ok(Plan::Many(requests, merge)) => (requests, merge),
        other => panic!("{text}: {other:?}"),
    }
}

fn range_of(key: &str) -> RangeId {
    RangeId::of_key(key.as_bytes(), RANGES)
}

#[test]
fn names_are_found_in_any_case_and_no_others() {
    for spec in TABLE {
        assert!(std::ptr::eq(lookup(spec.name.as_bytes()).expect(spec.name), *spec));
        assert!(std::ptr::eq(lookup(spec.name.to_ascii_uppercase().as_bytes()).expect(spec.name), *spec));
    }
    for name in ["", "g", "gett", "get ", "GET\0", "client|id", "\u{47}\u{45}\u{54}\u{1}"] {
        assert!(lookup(name.as_bytes()).is_none(), "{name:?}");
    }
}

#[test]
fn the_table_is_consistent() {
    let names: BTreeSet<&str> = TABLE.iter().map(|spec| spec.name).collect();
    assert_eq!(names.len(), TABLE.len(), "a name stands twice");
    for spec in TABLE.iter().flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands)) {
        assert_eq!(spec.name, spec.name.to_ascii_lowercase());
        assert!(!spec.summary.is_empty() && spec.summary.is_ascii(), "{}", spec.name);
        let has_keys = spec.keys != KeyPlaces::NONE || spec::movable_keys(spec).is_some();
        assert_eq!(has_keys, !spec.key_flags.is_empty(), "{}", spec.name);
        let needs_keys = matches!(spec.work, Work::Data(Route::Keys | Route::Split(_), _));
        assert_eq!(has_keys, needs_keys || spec.name == "watch" || spec.key_flags == ["not_key"], "{}", spec.name);
        let is_replicated =
            matches!(spec.work, Work::Data(..) | Work::Scripting(_) | Work::PubSub(_)) || is_search(spec);
        assert!(is_replicated || !spec.writes(), "{} writes, so a head or the commander must do it", spec.name);
        for sub in spec.subcommands {
            assert!(sub.name.starts_with(&format!("{}|", spec.name)), "{}", sub.name);
        }
    }
}

#[test]
fn one_key_goes_to_its_range() {
    let request = RangeRequest::command(range_of("a"), words("GET a").into(), false);
    assert_eq!(planned("GET a", Reach::Mesh), Ok(Plan::One(request.clone())));
    assert_eq!(planned("GET a", Reach::of(&[])), Ok(Plan::One(request)));
    let Ok(Plan::One(request)) = planned("set a 1", Reach::Mesh) else { panic!("one range") };
    assert!(request.write);
    assert_eq!(planned("PING", Reach::Mesh), Ok(Plan::Connection));
    assert_eq!(planned("MESH STATUS", Reach::Mesh), Ok(Plan::Mesh));
}

#[test]
fn keys_of_several_ranges_are_split_only_on_the_client_port() {
    let (requests, merge) = many("MGET a b a {a}c");
    assert_ne!(range_of("a"), range_of("b"));
    let replies = requests
        .iter()
        .map(|request| Reply::Array(request.words[1..].iter().map(|key| Reply::Bulk(key.clone())).collect()))
        .collect();
    assert_eq!(merge.finish(replies), Reply::Array(words("a b a {a}c").into_iter().map(Reply::Bulk).collect()));
    assert_eq!(planned("MGET a b", Reach::of(&[])), Err(errors::cross_slot()));
    assert!(matches!(planned("MGET {a}1 {a}2", Reach::of(&[])), Ok(Plan::One(_))));
}

#[test]
fn values_stay_with_their_keys_when_split() {
    let (requests, _) = many("MSET a 1 b 2 a 3");
    let mut all: Vec<Vec<Bytes>> = requests.into_iter().map(|request| request.words.to_vec()).collect();
    all.sort_by_key(|words| words.len());
    assert_eq!(all, vec![words("MSET b 2"), words("MSET a 1 a 3")]);
    assert_eq!(planned("MSET a 1 b", Reach::Mesh), Err(errors::wrong_number("mset")));
}

#[test]
fn a_partly_applied_write_is_not_reported_as_not_applied() {
    let (_, merge) = many("DEL a b");
    assert_eq!(merge.clone().finish(vec![Reply::Integer(1), Reply::Integer(1)]), Reply::Integer(2));
    assert_eq!(merge.clone().finish(vec![errors::try_again(), errors::try_again()]), errors::try_again());
    let Reply::Error(text) = merge.clone().finish(vec![Reply::Integer(1), errors::try_again()]) else {
        panic!("an error")
    };
    assert!(text.starts_with("UNCERTAIN "), "{text}");
    assert_eq!(merge.finish(vec![errors::try_again(), errors::uncertain()]), errors::uncertain());
    // A read is safe to retry, whatever happened to its parts.
    let (_, merge) = many("MGET a b");
    assert_eq!(merge.finish(vec![Reply::Array(vec![Reply::Null]), errors::try_again()]), errors::try_again());
}

#[test]
fn commands_without_keys_concern_all_ranges_or_those_of_the_node() {
    let (requests, merge) = many("DBSIZE");
    assert_eq!(requests.len(), RANGES);
    assert_eq!(merge.finish(vec![Reply::Integer(2); RANGES]), Reply::Integer(2 * RANGES as i64));
    let own = [RangeId(3), RangeId(9)];
    let Ok(Plan::Many(requests, merge)) = planned("DBSIZE", Reach::of(&own)) else { panic!("several ranges") };
    assert_eq!(requests.iter().map(|request| request.range()).collect::<Vec<_>>(), own);
    assert_eq!(merge.finish(vec![Reply::Integer(2); 2]), Reply::Integer(4));
    let Ok(Plan::Many(requests, merge)) = planned("FLUSHALL", Reach::of(&[])) else { panic!("several ranges") };
    assert_eq!((requests.len(), merge.finish(vec![])), (0, Reply::ok()));
    assert_eq!(planned("FLUSHALL NOW", Reach::Mesh), Err(errors::syntax()));
}

proptest! {
    #[test]
    fn random_arguments_never_panic(words in vec(vec(any::<u8>(), 0..12).prop_map(Bytes::from), 1..6), name in 0usize..TABLE.len()) {
        let mut words = words;
        words[0] = Bytes::from_static(TABLE[name].name.as_bytes());
        let (mut state, view) = (ConnectionState::new(1, false), view());
        let Ok(spec) = admit(&state, &words) else { return Ok(()) };
        match plan(spec, words[..].into(), RANGES, Reach::Mesh) {
            Ok(Plan::Connection) => drop(run(&mut state, &view, spec, &words)),
            Ok(Plan::One(request)) => drop(execute(&Keyspace::new(), Now::default(), &request.words)),
            _ => {}
        }
    }
}

#[test]
fn the_arguments_sent_to_a_range_are_bounded() {
    for (command, option) in [("SET k v", " NX"), ("EXPIRE k 1", " GT"), ("GETEX k", " PERSIST")] {
        let with = |times| planned(&format!("{command}{}", option.repeat(times)), Reach::Mesh);
        assert!(matches!(with(60), Ok(Plan::One(_))), "{command}");
        assert!(matches!(with(65), Err(Reply::Error(why)) if why.contains("more than 63")), "{command}");
    }
}

#[test]
fn patterns_are_short() {
    let is_refused = |reply| matches!(reply, Reply::Error(why) if why.contains("1024 bytes"));
    assert!(planned(&format!("SCAN 0 MATCH {}", "?".repeat(1_024)), Reach::Mesh).is_ok());
    assert!(planned(&format!("SCAN 0 MATCH {}", "?".repeat(1_025)), Reach::Mesh).is_err_and(is_refused));
    let mut state = ConnectionState::new(1, false);
    assert!(is_refused(run_line(&mut state, &view(), &format!("CONFIG GET{}", " ?".repeat(1_025)))));
}

#[test]
fn a_read_of_an_expired_key_deletes_it() {
    let mut keyspace = Keyspace::new();
    let key = Bytes::from_static(b"k");
    keyspace.apply(&Change::Put(key.clone(), Value { data: Bytes::from_static(b"1"), expires_ms: Some(10) }));
    let now = Now { wall_ms: 10, ..Now::default() };
    let gone = Executed { reply: Reply::Null, changes: vec![Change::Delete(key.clone())] };
    assert_eq!(execute(&keyspace, now, &words("GET k")), gone);
    assert_eq!(execute(&keyspace, now, &words("SET k 2 XX")), gone);
    let changes = |text: &str| execute(&keyspace, now, &words(text)).changes;
    assert_eq!(changes("DEL k k"), vec![Change::Delete(key.clone())]);
    assert_eq!(
        changes("SET k 2"),
        vec![Change::Put(key.clone(), Value { data: Bytes::from_static(b"2"), expires_ms: None })]
    );
    assert_eq!(changes("INCR k"), vec![Change::Put(key, Value { data: Bytes::from_static(b"1"), expires_ms: None })]);
    assert_eq!(execute(&keyspace, Now::default(), &words("GET k")).changes, vec![]);
}

#[test]
fn append_refuses_a_value_too_large_to_replicate() {
    let zeros = |mebibytes: usize| Bytes::from(vec![0; mebibytes << 20]);
    let done = execute(&Keyspace::new(), Now::default(), &["APPEND".into(), zeros(20), zeros(510)]);
    assert!(matches!(done.reply, Reply::Error(why) if why.contains("maximum allowed size")) && done.changes.is_empty());
}

#[test]
fn a_command_that_changes_nothing_is_not_a_write() {
    let keyspace = Keyspace::new();
    for text in
        ["DEL a", "PERSIST a", "EXPIRE a 10", "SET a 1 XX", "GETDEL a", "GETEX a PERSIST", "FLUSHALL", "SET a 1 PXAT 1"]
    {
        assert_eq!(execute(&keyspace, Now { wall_ms: 5, ..Now::default() }, &words(text)).changes, vec![], "{text}");
    }
}

#[test]
fn stored_data_does_not_keep_the_input_buffer_alive() {
    let buffer = Bytes::from(vec![b'x'; 1 << 16]);
    let request = [Bytes::from_static(b"SET"), buffer.slice(0..1), buffer.slice(1..2)];
    let done = execute(&Keyspace::new(), Now::default(), &request);
    drop(request);
    let [Change::Put(key, value)] = &done.changes[..] else { panic!("{done:?}") };
    assert!(!buffer.as_ptr_range().contains(&key.as_ptr()) && !buffer.as_ptr_range().contains(&value.data.as_ptr()));
}

pub(crate) fn candidate(number: u64, host: &str) -> NodeDescriptor {
    let address = |port: u16| if host.is_empty() { String::new() } else { format!("{host}:{port}") };
    NodeDescriptor {
        id: NodeId(number),
        incarnation: Incarnation(1),
        name: format!("n{number}"),
        addresses: Addresses {
            peer: address(16_234),
            client: address(6234),
            cluster: address(7234),
            console: String::new(),
        },
        zone: String::new(),
        host: String::new(),
        weight: 100,
        role: Role::Drone,
        archives: false,
        shares: false,
    }
}

pub(crate) fn published(change: impl FnOnce(&mut Published, &mut Dictionary)) -> Option<Arc<Published>> {
    let settings = MeshSettings { ranges: 16, factor: 1, ..MeshSettings::default() };
    let mut dictionary = Dictionary::bootstrap(MeshId(5), settings, candidate(1, "[::1]"));
    let mut published = Published {
        dictionary: Arc::new(dictionary.clone()),
        term: Term(2),
        commander: Some(NodeId(1)),
        commanding: true,
        seats: Membership::default(),
    };
    change(&mut published, &mut dictionary);
    published.dictionary = Arc::new(dictionary);
    Some(Arc::new(published))
}

pub(crate) fn view() -> View {
    let me = Identity {
        node: NodeId(1),
        incarnation: Incarnation(1),
        name: "n1".into(),
        role: Role::Drone,
        addresses: candidate(1, "[::1]").addresses,
        max_memory: 0,
        eviction: Eviction::No,
        process: 1,
        password: None,
        settings: Default::default(),
    };
    View { me: Arc::new(me), published: None, door: PortKind::Plain, now: Now::default(), clients: vec![], facts: None }
}

fn with_password(password: &str) -> View {
    let mut view = view();
    view.me = Arc::new(Identity { password: Some(password.into()), ..(*view.me).clone() });
    view
}

pub(crate) fn run_line(state: &mut ConnectionState, view: &View, text: &str) -> Reply {
    let words = words(text);
    match admit(state, &words) {
        Ok(spec) => run(state, view, spec, &words).reply,
        Err(error) => error,
    }
}

fn field(reply: &Reply, name: &str) -> Reply {
    let Reply::Map(fields) = reply else { panic!("{reply:?}") };
    let found = fields.iter().find(|(field, _)| *field == Reply::text(name));
    found.unwrap_or_else(|| panic!("no {name}")).1.clone()
}

#[test]
fn unauthenticated_clients_may_do_little_but_log_in() {
    let view = with_password("s3cret");
    let mut state = ConnectionState::new(1, true);
    for text in ["PING", "GET a", "CLIENT ID", "COMMAND", "MESH STATUS", "CLUSTER SLOTS"] {
        assert_eq!(run_line(&mut state, &view, text), errors::no_auth(), "{text}");
    }
    let Reply::Error(text) = run_line(&mut state, &view, "HELLO 3") else { panic!("an error") };
    assert!(text.starts_with("NOAUTH HELLO must be called"), "{text}");
    assert_eq!(state.protocol, Protocol::Resp2, "a HELLO that is refused changes nothing");
    for text in [
        "AUTH wrong",
        "AUTH default wrong",
        "AUTH somebody s3cret",
        "HELLO 3 AUTH default wrong",
        "AUTH s3cre",
        "AUTH s3cret1",
    ] {
        assert_eq!(run_line(&mut state, &view, text), errors::wrong_pass(), "{text}");
    }
    assert!(!state.authenticated);
    assert_eq!(run_line(&mut state, &view, "AUTH s3cret"), Reply::ok());
    assert_eq!(run_line(&mut state, &view, "PING"), Reply::Simple("PONG".into()));
    assert_eq!(run_line(&mut state, &view, "RESET"), Reply::Simple("RESET".into()));
    assert_eq!(run_line(&mut state, &view, "PING"), errors::no_auth());
    let hello = run_line(&mut state, &view, "HELLO 3 AUTH default s3cret SETNAME me");
    assert_eq!(field(&hello, "proto"), Reply::Integer(3));
    assert_eq!((state.name.as_str(), state.protocol, state.authenticated), ("me", Protocol::Resp3, true));
    // A failed AUTH does not log out an authenticated client.
    assert_eq!(run_line(&mut state, &view, "AUTH wrong"), errors::wrong_pass());
    assert!(state.authenticated);
}

#[test]
fn quit_closes_and_nothing_else_does() {
    let mut state = ConnectionState::new(1, true);
    for (text, close) in [("QUIT", true), ("QUIT now", true), ("RESET", false), ("HELLO 9", false)] {
        let words = words(text);
        assert_eq!(run(&mut state, &view(), lookup(&words[0]).expect(text), &words).close, close, "{text}");
    }
}

#[test]
fn hello_answers_in_every_state() {
    let hello = |published| {
        let view = View { published, ..view() };
        run_line(&mut ConnectionState::new(1, false), &view, "HELLO")
    };
    let reply = hello(None);
    assert_eq!(field(&reply, "state"), Reply::text("joining"));
    assert_eq!((field(&reply, "mesh"), field(&reply, "commander")), (Reply::Null, Reply::Null));
    assert_eq!((field(&reply, "term"), field(&reply, "drones")), (Reply::Integer(0), Reply::Integer(0)));

    let stand = |standing| {
        move |_: &mut Published, dictionary: &mut Dictionary| {
            dictionary.roster.get_mut(&NodeId(1)).expect("the founder").standing = standing;
        }
    };
    let state = |reply: &Reply| field(reply, "state");
    assert_eq!(state(&hello(published(stand(MemberState::Up)))), Reply::text("serving"));
    assert_eq!(state(&hello(published(stand(MemberState::Draining)))), Reply::text("draining"));
    assert_eq!(state(&hello(published(stand(MemberState::Joining)))), Reply::text("joining"));

    let reply = hello(published(|published, _| published.commander = None));
    assert_eq!((state(&reply), field(&reply, "commander")), (Reply::text("no commander"), Reply::Null));
    let reply = hello(published(|_, _| {}));
    assert_eq!(field(&reply, "commander"), Reply::text("[::1]:6234"));
    assert_eq!(field(&reply, "mesh"), Reply::text(format!("{:032x}", 5)));
    assert_eq!((field(&reply, "term"), field(&reply, "dictionary")), (Reply::Integer(2), Reply::Integer(1)));

    let reply = hello(published(|_, dictionary| {
        dictionary.roster.clear();
        dictionary.gone.insert(NodeId(1), RemovedNode { incarnation: Incarnation(1), version: Version(1) });
    }));
    assert_eq!((state(&reply), field(&reply, "commander")), (Reply::text("gone"), Reply::Null));
}

#[test]
fn slot_maps_list_only_nodes_with_an_address() {
    let give = |dictionary: &mut Dictionary, place: usize, holders: Vec<Replica>| {
        let chain = Chain { holders, ..(*dictionary.chains[place]).clone() };
        dictionary.chains[place] = Arc::new(chain);
    };
    let holder = |node, state| Replica { node: NodeId(node), incarnation: Incarnation(1), state };
    let view = View {
        published: published(|_, dictionary| {
            for (number, host) in [(2, ""), (3, "ten")] {
                let member = dictionary.roster[&NodeId(1)].clone();
                let standing = if number == 3 { MemberState::Suspect } else { MemberState::Up };
                let member = keyval_messages::ownership::Member { node: candidate(number, host), standing, ..member };
                dictionary.roster.insert(NodeId(number), member);
            }
            give(dictionary, 1, vec![]);
            give(dictionary, 2, vec![holder(1, ReplicaState::Loading)]);
            give(dictionary, 3, vec![holder(2, ReplicaState::Serving)]);
            give(dictionary, 4, vec![holder(3, ReplicaState::Leaving), holder(1, ReplicaState::Serving)]);
            give(dictionary, 5, vec![holder(9, ReplicaState::Serving)]);
        }),
        ..view()
    };
    let mut state = ConnectionState::new(1, false);
    let Reply::Array(runs) = run_line(&mut state, &view, "CLUSTER SLOTS") else { panic!("runs") };
    let run = |reply: &Reply| {
        let Reply::Array(run) = reply else { panic!("{reply:?}") };
        let Reply::Array(node) = &run[2] else { panic!("{run:?}") };
        (run[0].clone(), run[1].clone(), node[0].clone(), node[1].clone())
    };
    let number = Reply::Integer;
    assert_eq!(
        runs.iter().map(run).collect::<Vec<_>>(),
        vec![
            (number(0), number(1023), Reply::text("::1"), number(7234)),
            (number(4096), number(5119), Reply::text("ten"), number(7234)),
            (number(6144), number(16_383), Reply::text("::1"), number(7234)),
        ]
    );
    let Reply::Verbatim(nodes) = run_line(&mut state, &view, "CLUSTER NODES") else { panic!("text") };
    assert_eq!(
        nodes,
        format!(
            "{0} ::1:7234@16234 myself,master - 0 0 1 connected 0-1023 6144-16383\n\
             {1} ten:7234@16234 master,fail? - 0 0 1 disconnected 4096-5119\n",
            cluster::node_hex(MeshId(5), NodeId(1)),
            cluster::node_hex(MeshId(5), NodeId(3)),
        )
    );
    let Reply::Verbatim(info) = run_line(&mut state, &view, "CLUSTER INFO") else { panic!("text") };
    assert!(info.contains("cluster_state:fail\r\n"), "{info}");
    assert!(info.contains("cluster_slots_pfail:1024\r\ncluster_slots_fail:3072\r\n"), "{info}");
}

#[test]
fn the_cluster_is_ok_while_every_slot_is_served_or_failing_over() {
    // Node 2 is suspect. These nodes hold the first range, and node 1 alone holds all others.
    let is_ok = |holders: &[u64], has_commander: bool, commander_lease_expired: bool| {
        let published = published(|published, dictionary| {
            published.commander = published.commander.filter(|_| has_commander);
            let suspect = keyval_messages::ownership::Member::new(1, candidate(2, "two"), MemberState::Suspect);
            dictionary.roster.insert(NodeId(2), suspect);
            let holder =
                |node: &u64| Replica { node: NodeId(*node), incarnation: Incarnation(1), state: ReplicaState::Serving };
            let holders = holders.iter().map(holder).collect();
            dictionary.chains[0] = Arc::new(Chain { holders, ..(*dictionary.chains[0]).clone() });
        });
        let facts = Some(Arc::new(view::NodeStats { commander_lease_expired, ..Default::default() }));
        let view = View { published, facts, ..view() };
        let Reply::Verbatim(text) = run_line(&mut ConnectionState::new(1, false), &view, "CLUSTER INFO") else {
            panic!("text")
        };
        text.starts_with("cluster_state:ok")
    };
    assert!(is_ok(&[1], true, false));
    assert!(is_ok(&[1], false, false), "leases outlast an election");
    assert!(!is_ok(&[1], false, true), "a sole replica needs a commander's lease");
    assert!(is_ok(&[2, 1], true, false), "the commander fails over");
    assert!(!is_ok(&[2, 1], false, false), "no commander can fail over");
    assert!(!is_ok(&[1, 2], false, false), "the head needs a lease from the other replica");
    assert!(!is_ok(&[2], true, false), "no replica is left");
}

#[test]
fn slot_maps_report_that_no_mesh_is_known_yet() {
    let mut state = ConnectionState::new(1, false);
    for text in ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES"] {
        assert_eq!(run_line(&mut state, &view(), text), errors::joining(), "{text}");
    }
    let Reply::Verbatim(info) = run_line(&mut state, &view(), "CLUSTER INFO") else { panic!("text") };
    assert!(info.starts_with("cluster_state:fail"), "{info}");
    let Reply::Verbatim(info) = run_line(&mut state, &view(), "INFO persistence") else { panic!("text") };
    assert!(info.contains("loading:1\r\n"), "{info}");
}

#[test]
fn few_commands_need_the_optional_parts_of_the_view() {
    let needing: Vec<&str> = TABLE
        .iter()
        .flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands))
        .filter(|spec| need(spec).is_some())
        .map(|spec| spec.name)
        .collect();
    assert_eq!(
        needing,
        vec![
            "client|info",
            "client|list",
            "client|kill",
            "client|unblock",
            "config|get",
            "config|set",
            "info",
            "bgsave",
            "bgrewriteaof",
            "lastsave",
            "shutdown",
            "slowlog|get",
            "slowlog|len",
            "slowlog|reset",
            "slowlog|help",
            "commandlog|get",
            "commandlog|len",
            "commandlog|reset",
            "commandlog|help",
            "latency|latest",
            "latency|history",
            "latency|graph",
            "latency|doctor",
            "latency|histogram",
            "latency|reset",
            "latency|help",
            "cluster|info",
            "memory|stats",
            "memory|doctor",
            "waitaof"
        ]
    );
}

#[test]
fn every_data_subcommand_is_listed_in_its_parent() {
    for command in keyval_engine::commands::SUBCOMMANDS {
        let (parent, name) = command.name.split_once('|').expect("a subcommand's name");
        let listed = lookup(parent.as_bytes()).and_then(|parent| parent.subcommand(name.as_bytes()));
        assert!(listed.is_some_and(|spec| matches!(spec.work, Work::Data(..))), "{}", command.name);
    }
}
