//! Continuous faults: one node after another is killed, paused, partitioned (in one or both directions), slowed down or
//! disconnected, while clients write and read. There are three replicas, and at most one node is down at a time.
//!
//! `KEYVAL_SEED` selects the faults and `KEYVAL_SECONDS` the duration. Afterwards the history must be linearizable, no
//! acknowledged write may be lost, and the events of the range must explain every write outage of more than a second.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use keyval_chaos::fault::NodeFault;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

use crate::client::Reply;
use crate::mesh::{Mesh, Plan};
use crate::number_from_environment;
use crate::support::checked_load::{CheckedLoad, Gap};

const NODES: usize = 5;
const KEYS: usize = 24;

/// A write outage up to this length needs no explanation.
const LIMIT: Duration = Duration::from_secs(1);

/// The longest time without an event for a range while its clients wait.
const SILENCE: Duration = Duration::from_secs(2);

#[test]
#[ignore = "alone: make test-long"]
fn continuous_faults_lose_no_write_and_events_explain_every_outage() {
    let seed = number_from_environment("KEYVAL_SEED", 1);
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut mesh = Mesh::of(Plan::of(NODES, 3).with_faults(seed).with("KEYVAL__NODE__WORKERS", "2"));
    let load = CheckedLoad::start(&mesh, KEYS);
    let end = Instant::now() + Duration::from_secs(number_from_environment("KEYVAL_SECONDS", 20));
    let mut reported = RangeEvents::default();
    let mut faults: Vec<NodeFault> = Vec::new();
    while Instant::now() < end {
        if faults.is_empty() {
            faults = NodeFault::ALL.to_vec();
        }
        let fault = faults.swap_remove(random.gen_range(0..faults.len()));
        let victim = random.gen_range(0..NODES);
        let other = (victim + random.gen_range(1..NODES)) % NODES;
        let span = Duration::from_millis(random.gen_range(100..3_000));
        let since = load.now();
        inject_fault(&mut mesh, fault, (victim, other), span, &mut random);
        mesh.until_well(other, NODES, Duration::from_secs(60));
        eprintln!(
            "{since}: node {} {fault:?} for {span:?} (other: {}), healthy at {}",
            victim + 1,
            other + 1,
            load.now()
        );
        reported.collect_from(&mesh, &load, other);
    }
    let account = load.finish();
    let gaps = account.gaps(Default::default(), LIMIT);
    eprintln!("seed {seed}: {}, {} gaps over {LIMIT:?}", account.counts(), gaps.len());
    for gap in &gaps {
        eprintln!("{gap}: {}", reported.why(gap).unwrap_or("unexplained"));
    }
    account.check();
    let unexplained = gaps.iter().filter(|gap| reported.why(gap).is_none());
    let unexplained: Vec<String> = unexplained.map(|gap| account.describe_gap(gap) + &reported.around(gap)).collect();
    assert!(unexplained.is_empty(), "unexplained gaps:\n{}", unexplained.join("\n"));
}

fn inject_fault(
    mesh: &mut Mesh,
    fault: NodeFault,
    (victim, other): (usize, usize),
    span: Duration,
    random: &mut ChaCha8Rng,
) {
    let last = || thread::sleep(span); // deliberate delay: the duration of the fault
    match fault {
        NodeFault::Killed => {
            mesh.kill(victim);
            last();
            mesh.restart(victim);
        }
        NodeFault::Paused => {
            mesh.pause(victim);
            last();
            mesh.resume(victim);
        }
        _ => {
            let proxy = mesh.proxy.as_ref().expect("this mesh has one");
            fault.begin(proxy, (victim, other), NODES, random);
            last();
            NodeFault::end(proxy, victim, NODES, random);
        }
    }
}

/// The events of each key's range, with their wall-clock times.
#[derive(Default)]
struct RangeEvents {
    events: BTreeMap<String, BTreeSet<(u64, String)>>,
}

impl RangeEvents {
    /// Adds the events that a node reports for the range of each key.
    fn collect_from(&mut self, mesh: &Mesh, load: &CheckedLoad, at: usize) {
        let mut client = mesh.client(at);
        for key in (0..KEYS).map(|key| load.key(key)) {
            let slot = format!("slot:{}", keyval_types::Slot::of_key(key.as_bytes()));
            let Ok(Reply::Bulk(text)) = client.ask(&["MESH", "EXPLAIN", &slot]) else { continue };
            let explanation: Value = serde_json::from_str(&text).expect("JSON");
            let events = explanation["events"].as_array().into_iter().flatten();
            let events =
                events.filter_map(|event| Some((event["wall_ms"].as_u64()?, event["text"].as_str()?.to_owned())));
            self.events.entry(key.to_owned()).or_default().extend(events);
        }
    }

    /// The range's events from a second before the gap to a second after it, with times relative to the start of the gap.
    fn around(&self, gap: &Gap) -> String {
        let (from, to) = gap.wall_ms;
        let within = |at: u64| (from.saturating_sub(1_000)..=to + 1_000).contains(&at);
        let events = self.events.get(&gap.key).into_iter().flatten().filter(|(at, _)| within(*at));
        events.map(|(at, text)| format!("\n  {:>6} ms  {text}", *at as i64 - from as i64)).collect()
    }

    /// The first event of the range during the gap, provided that no stretch of the gap longer than [`SILENCE`] lacks one.
    fn why(&self, gap: &Gap) -> Option<&str> {
        let (from, to) = gap.wall_ms;
        let within = self.events.get(&gap.key)?.iter().filter(|(at, _)| (from..=to).contains(at));
        let reported: Vec<(u64, &str)> = within.map(|(at, text)| (*at, text.as_str())).collect();
        let times: Vec<u64> = std::iter::once(from).chain(reported.iter().map(|(at, _)| *at)).chain([to]).collect();
        let is_explained = times.windows(2).all(|pair| pair[1] - pair[0] <= SILENCE.as_millis() as u64);
        reported.first().filter(|_| is_explained).map(|(_, text)| *text)
    }
}
