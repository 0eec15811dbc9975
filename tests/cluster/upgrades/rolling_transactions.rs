//! A spread mesh of the previous release is upgraded node by node while clients commit across shards.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use keyval_types::FeatureLevel;

use crate::client::{Client, Reply};
use crate::copying::backup::verify;
use crate::mesh::{Mesh, Plan, binary, until, until_every};
use crate::placement::shards::set_spread;
use crate::support::background_threads::{BackgroundThreads, StopSignal};
use crate::upgrades::releases::V0_7;
use crate::upgrades::rolling::replace;

const NODES: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

const COUNTERS: [&str; 4] = ["north", "east", "south", "west"];
const INCREMENT: &str =
    "local counts = {} for i, key in ipairs(KEYS) do counts[i] = redis.call('INCR', key) end return counts";

/// The one number that all elements of a reply are. A missing key counts as zero.
#[track_caller]
fn common_number(elements: &[Reply]) -> u64 {
    assert!(elements.iter().all(|element| *element == elements[0]), "a torn transaction: {elements:?}");
    elements[0].text().map_or(0, |text| text.parse().expect("a number"))
}

/// A client of one node. It sets ten keys of its own, and increments the counters that all share.
#[derive(Default)]
struct Writer {
    keys: Vec<String>,
    /// The value of the last `MSET` that was acknowledged.
    acknowledged: u64,
    /// The values of the others, which may take effect at any time.
    unacknowledged: Vec<u64>,
    scripts_sent: u64,
    scripts_acknowledged: u64,
}

impl Writer {
    fn run(node: usize, address: &str, rounds: &AtomicU64, stop_signal: &StopSignal) -> Self {
        let mut writer = Self { keys: (0..10).map(|key| format!("{node}:{key}")).collect(), ..Self::default() };
        let mut connection = None;
        for value in (1..).take_while(|_| !stop_signal.is_set()) {
            connection = connection.or_else(|| Client::connect(address, Duration::from_secs(10)).ok());
            if connection.as_mut().and_then(|client| writer.round(client, value)).is_some() {
                rounds.fetch_add(1, Ordering::Relaxed);
            } else {
                connection = None;
                thread::sleep(POLL); // deliberate delay: the pause between connection attempts
            }
        }
        writer
    }

    /// None after an error or a lost connection.
    fn round(&mut self, client: &mut Client, value: u64) -> Option<()> {
        let text = value.to_string();
        let pairs = self.keys.iter().flat_map(|key| [key.as_str(), text.as_str()]);
        let Ok(Reply::Simple(_)) = client.ask(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>()) else {
            self.unacknowledged.push(value);
            return None;
        };
        self.acknowledged = value;

        self.scripts_sent += 1;
        let script = [&["EVAL", INCREMENT, "4"][..], &COUNTERS[..]].concat();
        let Ok(Reply::Array(counts)) = client.ask(&script) else { return None };
        self.scripts_acknowledged += 1;
        assert!(common_number(&counts) >= self.scripts_acknowledged, "a script was lost");
        self.check_keys(client)
    }

    fn check_keys(&self, client: &mut Client) -> Option<()> {
        let command: Vec<&str> = ["MGET"].into_iter().chain(self.keys.iter().map(String::as_str)).collect();
        let Ok(Reply::Array(values)) = client.ask(&command) else { return None };
        let value = common_number(&values);
        assert!(
            value == self.acknowledged || self.unacknowledged.contains(&value),
            "MSET {} was lost",
            self.acknowledged
        );
        Some(())
    }
}

/// Waits until the mesh is healthy and the client of every node has made progress.
fn settle(mesh: &Mesh, rounds: &[AtomicU64; NODES]) {
    for (node, count) in rounds.iter().enumerate() {
        mesh.until_well(node, NODES, TIMEOUT);
        let before = count.load(Ordering::Relaxed);
        until("transactions commit", TIMEOUT, || count.load(Ordering::Relaxed) >= before + 20);
    }
    until_every(POLL, "every range has all its replicas", TIMEOUT, || (0..NODES).all(|node| mesh.may_go_on(node)));
}

#[test]
#[ignore = "upgrade: make test-long"]
fn no_transaction_is_lost_or_torn_by_an_upgrade_from_0_7_0_with_kills() {
    let old = V0_7.binary();
    let new = PathBuf::from(binary());
    let plan = Plan::of(NODES, 2).with("KEYVAL__ARCHIVE__MODE", "behind").with("KEYVAL__MESH__RANGES", "64");
    let mut mesh = Mesh::without_nodes(plan.with("KEYVAL__GROUPS__AUTO", "false"));
    mesh.binary.clone_from(&old);
    for _ in 0..NODES {
        mesh.add(0);
    }
    mesh.until_well(0, NODES, TIMEOUT);
    set_spread(&mesh, "always");
    until_every(POLL, "the keys of a writer have several heads", TIMEOUT, || {
        let heads: Vec<_> = (0..10).map(|key| mesh.holders(0, &format!("0:{key}")).first().copied()).collect();
        heads.iter().any(|head| *head != heads[0])
    });
    mesh.until_settled(0, TIMEOUT);

    let rounds = <[AtomicU64; NODES]>::default();
    let writers: Vec<Writer> = thread::scope(|scope| {
        let (load, stop_signal) = BackgroundThreads::start();
        let spawn = |node: usize| {
            let address = mesh.nodes[node].client.clone();
            let stop_signal = stop_signal.clone();
            let rounds = &rounds[node];
            scope.spawn(move || Writer::run(node, &address, rounds, &stop_signal))
        };
        let threads: Vec<_> = (0..NODES).map(spawn).collect();
        settle(&mesh, &rounds);
        // After each step a node is killed: an old one, a new one beside an old one, and one at the new level.
        for (upgraded, killed, build) in [(0, 1, &old), (1, 0, &new), (2, 1, &new)] {
            replace(&mut mesh, upgraded, &new);
            settle(&mesh, &rounds);
            if upgraded == NODES - 1 {
                let level = || mesh.ctl(0, &["status"]).unwrap_or_default()["feature_level"]["committed"].take();
                until("the level is committed", TIMEOUT, || level() == FeatureLevel::HIGHEST.0);
            }
            mesh.kill(killed);
            mesh.binary.clone_from(build);
            mesh.restart(killed);
            settle(&mesh, &rounds);
        }
        drop(load);
        threads.into_iter().map(|thread| thread.join().expect("no transaction is lost or torn")).collect()
    });

    let mut client = mesh.client(0);
    writers.iter().for_each(|writer| writer.check_keys(&mut client).expect("the keys are readable"));
    let Ok(Reply::Array(counts)) = client.ask(&[&["MGET"][..], &COUNTERS[..]].concat()) else { panic!("no counts") };
    let acknowledged: u64 = writers.iter().map(|writer| writer.scripts_acknowledged).sum();
    let sent: u64 = writers.iter().map(|writer| writer.scripts_sent).sum();
    let count = common_number(&counts);
    eprintln!("{count} scripts have run, of {acknowledged} acknowledged and {sent} sent");
    assert!((acknowledged..=sent).contains(&count));
    assert_eq!(verify(&mesh)["well"], true);
}
