//! An in-process stand-in for a mesh: a dictionary of three nodes, the keyspaces of all ranges, and one client.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dispatch::connection::run;
use keyval_dispatch::key_walk::{KeyWalk, Step};
use keyval_dispatch::statistics::CommandStats;
use keyval_dispatch::view::{ClientInfo, ConnectionState, Identity, NodeStats, PortKind, View, headed_ranges};
use keyval_dispatch::{Plan, Reach, admit, errors, plan};
use keyval_engine::commands::execute;
use keyval_engine::keyspace::Keyspace;
use keyval_engine::keyspace::compression::{Compressor, Encoder, Goal};
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_messages::election::Membership;
use keyval_messages::ownership::{
    Addresses, Chain, Member, MemberState, MeshSettings, NodeDescriptor, Replica, ReplicaState, Role,
};
use keyval_messages::request::RangeRequest;
use keyval_resp::{Protocol, decode, encode_flat};
use keyval_types::{Eviction, Incarnation, MeshId, NodeId, Now, Slot, Term, Version};

use super::speaker::Speaker;

/// Few ranges, so that scans often cross from one to the next.
const RANGES: u16 = 16;

pub struct World {
    ranges: Vec<Keyspace>,
    state: ConnectionState,
    view: View,
}

fn candidate(number: u64) -> NodeDescriptor {
    let address = |port: u64| format!("10.0.0.{number}:{port}");
    NodeDescriptor {
        id: NodeId(number),
        incarnation: Incarnation(1),
        name: format!("n{number}"),
        addresses: Addresses {
            peer: address(16_234),
            client: address(6234),
            cluster: address(7234),
            console: address(8234),
        },
        zone: String::new(),
        host: String::new(),
        weight: 100,
        role: Role::Drone,
        archives: false,
        shares: false,
    }
}

/// Nodes 1 to 3; each heads a third of the ranges.
fn dictionary() -> Dictionary {
    let settings = MeshSettings { ranges: RANGES, factor: 1, ..MeshSettings::default() };
    let mut dictionary = Dictionary::bootstrap(MeshId(0xabc << 32), settings, candidate(1));
    for number in 2..=3 {
        let member = Member::new(number as u16, candidate(number), MemberState::Up);
        dictionary.roster.insert(NodeId(number), member);
    }
    for (place, chain) in dictionary.chains.iter_mut().enumerate() {
        let node = NodeId(1 + place as u64 / 6);
        let replica = Replica { node, incarnation: Incarnation(1), state: ReplicaState::Serving };
        *chain = Arc::new(Chain { holders: vec![replica], ..(**chain).clone() });
    }
    dictionary.version = Version(7);
    dictionary
}

impl World {
    pub fn new() -> Self {
        let published = Published {
            dictionary: Arc::new(dictionary()),
            term: Term(4),
            commander: Some(NodeId(2)),
            commanding: false,
            seats: Membership { voters: (1..=3).map(NodeId).collect(), ..Membership::default() },
        };
        let settings = [
            ("client.park", "1500ms"),
            ("mesh.secret", "s3cret"),
            ("replication.factor", "1"),
            ("sentinel.names", "mymaster"),
        ];
        let me = Identity {
            node: NodeId(1),
            incarnation: Incarnation(1),
            name: "n1".into(),
            role: Role::Drone,
            addresses: candidate(1).addresses,
            process: 4711,
            max_memory: 0,
            eviction: Eviction::No,
            password: None,
            settings: settings.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
        };
        let view = View {
            me: Arc::new(me),
            published: Some(Arc::new(published)),
            door: PortKind::Plain,
            now: Now { wall_ms: 1_790_000_000_000, ..Now::default() },
            clients: Vec::new(),
            facts: None,
        };
        Self { ranges: vec![Keyspace::new(); RANGES.into()], state: ConnectionState::new(3, false), view }
    }

    fn execute_request(&mut self, request: &RangeRequest) -> Reply {
        // The cluster port redirects commands for ranges that another node heads.
        let published = self.view.published.as_ref().expect("this mesh is known");
        let own = headed_ranges(published, NodeId(1)).contains(&request.range());
        if self.view.door == PortKind::Cluster && !own {
            let slot = request.words.get(1).map_or(Slot(0), |key| Slot::of_key(key));
            return errors::moved(slot, "10.0.0.2:7234");
        }
        if request.words[0].eq_ignore_ascii_case(b"mesh") {
            return Reply::error("ERR only a real head has replication state");
        }
        let keyspace = &mut self.ranges[usize::from(request.range().0)];
        let done = execute(keyspace, self.view.now, &request.words);
        for change in &done.changes {
            keyspace.apply(change);
        }
        if !done.changes.is_empty() && std::env::var_os("KEYVAL_TEST_COMPRESS_ALL").is_some() {
            Compressor::run(Goal::Everything, &Encoder::new(Default::default(), b"a key and its value"), keyspace);
        }
        let only_deletes = || done.changes.iter().all(|change| matches!(change, Change::Delete(_)));
        assert!(request.write || only_deletes(), "{request:?} is a read, and a read may only delete expired keys");
        done.reply
    }

    fn answer(&mut self, words: &[Bytes]) -> Result<Reply, Reply> {
        let spec = admit(&self.state, words)?;
        let published = self.view.published.clone().expect("this mesh is known");
        let own = headed_ranges(&published, NodeId(1));
        let reach = if self.view.door == PortKind::Plain { Reach::Mesh } else { Reach::of(&own) };
        Ok(match plan(spec, words.into(), RANGES.into(), reach)? {
            Plan::Connection => {
                self.refresh_view(spec.name);
                run(&mut self.state, &self.view, spec, words).reply
            }
            Plan::Mesh => Reply::Simple("told by others".into()),
            Plan::One(request) => self.execute_request(&request),
            Plan::Many(requests, merge) => {
                let replies = requests.iter().map(|request| self.execute_request(request)).collect();
                merge.finish(replies)
            }
            Plan::Walk(walk) => self.walk(*walk),
        })
    }

    fn walk(&mut self, mut walk: KeyWalk) -> Reply {
        let mut step = walk.begin(1);
        loop {
            step = match step {
                Step::Send(requests) => {
                    walk.advance(requests.iter().map(|request| self.execute_request(request)).collect())
                }
                Step::Reply(reply) => return reply,
            };
        }
    }

    fn refresh_view(&mut self, command: &str) {
        let since_ms = self.view.now.wall_ms - 5000;
        let client = ClientInfo {
            state: self.state.clone(),
            address: "10.0.0.9:5555".into(),
            door_address: "10.0.0.1:6234".into(),
            since_ms,
            active_ms: self.view.now.wall_ms,
            command: command.into(),
            ..ClientInfo::default()
        };
        self.view.clients = vec![client];
        let mut get = CommandStats { calls: 4, total_ns: 10_000, ..CommandStats::default() };
        get.histogram.0[..4].fill(1);
        self.view.facts = Some(Arc::new(NodeStats {
            uptime_s: 5,
            rss_bytes: 12 << 20,
            used_bytes: self.ranges.iter().map(|range| range.bytes() as u64).sum(),
            dataset_bytes: self.ranges.iter().map(|range| range.bytes() as u64).sum(),
            keys: self.ranges.iter().map(|range| range.len() as u64).sum(),
            expiring: self.ranges.iter().map(|range| range.expiring() as u64).sum(),
            errors: BTreeMap::from([("ERR".into(), 2)]),
            command_stats: BTreeMap::from([("get", get)]),
            ..NodeStats::default()
        }));
    }
}

impl Speaker for World {
    fn call(&mut self, words: &[Bytes]) -> Reply {
        let reply = self.answer(words).unwrap_or_else(|error| error);
        // Encode and decode the reply, because it differs between RESP2 and RESP3.
        let protocol: Protocol = self.state.protocol;
        let mut bytes = bytes::BytesMut::from(&encode_flat(&reply, protocol)[..]);
        decode(&mut bytes).expect("what was encoded").expect("all of it")
    }

    fn advance(&mut self, ms: u64) -> bool {
        self.view.now.wall_ms += ms;
        true
    }

    fn door(&mut self, name: &str) -> bool {
        self.view.door = if name == "cluster" { PortKind::Cluster } else { PortKind::Plain };
        true
    }
}
