//! Drones join and leave under load. Ranges are rebalanced automatically, and clients see no errors and little extra latency.
//!
//! The default load is small. The README's figures are measured with a release build and `KEYVAL_KEYS=1000000 KEYVAL_RATE=20000`.

mod drain;
pub mod load;

use std::time::{Duration, Instant};

use load::{Load, Plan, Window};
use serde_json::Value;

use crate::mesh::{self, Mesh, until, until_every};
use crate::number_from_environment;

/// The length of a baseline measurement, and the minimum length of a measurement during a change.
const BASELINE: Duration = Duration::from_secs(3);

/// How long any one change may take.
const PATIENCE: Duration = Duration::from_secs(240);

/// The interval for polling the shares. Each poll starts a process, so frequent polls would add latency on a small machine.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A mesh and its load.
struct LoadedMesh {
    mesh: Mesh,
    load: Load,
}

impl LoadedMesh {
    fn begin(plan: mesh::Plan) -> Self {
        let keys = number_from_environment("KEYVAL_KEYS", 20_000) as u32;
        let rate = number_from_environment("KEYVAL_RATE", 1_000) as u32;
        let mesh = Mesh::of(plan);
        let addresses: Vec<String> = mesh.nodes.iter().map(|node| node.cluster.clone()).collect();
        let connections = number_from_environment("KEYVAL_CONNECTIONS", 1) as u32;
        let load = Load::fill(&addresses, Plan { keys, rate, value_bytes: 100, clients: 2, connections });
        load.begin();
        std::thread::sleep(BASELINE); // deliberate delay: warm-up
        let loaded = Self { mesh, load };
        let (before, baseline) = (loaded.mesh.cpu(), loaded.baseline());
        let each = (loaded.mesh.cpu() - before) / baseline.answered as u32;
        eprintln!("{keys} keys, {rate} writes/s and as many reads; nothing moves: {baseline}; {each:?} of CPU each");
        loaded
    }

    /// Measures the baseline latency, while no range moves.
    fn baseline(&self) -> Window {
        self.load.forget();
        std::thread::sleep(BASELINE); // deliberate delay: the measurement window
        self.load.window()
    }

    /// Runs `act`, asserts that clients see no errors, and prints their p99 latency relative to the baseline just before. After a kill,
    /// connections to the killed node may break.
    fn measure_during(&mut self, what: &str, is_after_kill: bool, act: impl FnOnce(&mut Self)) {
        let baseline = self.baseline();
        self.load.forget();
        let (start, before) = (Instant::now(), self.mesh.cpu());
        act(self);
        let took = start.elapsed();
        std::thread::sleep(BASELINE.saturating_sub(took)); // deliberate delay: measure for at least as long as the baseline
        let window = self.load.window();
        let wrong = self.load.take_wrong();
        // Counts only the nodes that are still running.
        let each = self.mesh.cpu().saturating_sub(before) / window.answered as u32;
        let times = ratio(&window, &baseline);
        eprintln!(
            "{what}: {took:?}; {window}; {each:?} of CPU each: {times} times the p99 before ({:?})",
            baseline.p99
        );
        match is_after_kill {
            true => assert_only_lost(what, &wrong),
            false => assert!(wrong.is_empty(), "{what}: {} errors: {:#?}", wrong.len(), &wrong[..wrong.len().min(5)]),
        }
    }

    /// Reads every key once more and verifies that all replicas match. Returns the clients' remaining errors.
    fn end(self, at: usize) -> Vec<String> {
        let wrong = self.load.end();
        until("all copies are the same", Duration::from_secs(10), || {
            self.mesh.ctl(at, &["verify"]).is_some_and(|verified| verified["well"] == true)
        });
        wrong
    }

    /// The total size of the keys and values on the first three nodes.
    fn bytes(&self) -> u64 {
        (0..3).map(|node| self.mesh.info(node, "memory", "used_memory_dataset")).sum()
    }

    /// Waits until the first three nodes hold less than `before` bytes.
    fn until_freed(&self, before: u64) {
        until("what has moved away is freed", Duration::from_secs(10), || self.bytes() < before);
    }

    /// Waits until the ranges are balanced over `nodes` nodes.
    fn until_even(&self, nodes: usize) {
        until_every(POLL_INTERVAL, &format!("{nodes} nodes have their shares"), PATIENCE, || {
            is_even(&self.mesh, 0, nodes)
        });
    }
}

/// Whether the node `at` reports `nodes` nodes that each hold and head their share of the ranges, with two replicas.
fn is_even(mesh: &Mesh, at: usize, nodes: usize) -> bool {
    let Some(roster) = mesh.ctl(at, &["nodes"]) else { return false };
    let roster: Vec<&Value> = roster["nodes"].as_array().into_iter().flatten().collect();
    let has_share = |what: &str, all: f64| {
        let share = all / nodes as f64;
        roster.iter().all(|node| node[what].as_f64().is_some_and(|has| (has - share).abs() <= (share / 20.0).max(1.0)))
    };
    let loads = roster.iter().any(|node| node["loading"].as_u64() != Some(0));
    roster.len() == nodes && !loads && has_share("heads", 1024.0) && has_share("holds", 2048.0)
}

/// Asserts that the only errors are commands whose own connection broke with the killed node.
fn assert_only_lost(what: &str, wrong: &[String]) {
    let unexpected: Vec<&String> = wrong.iter().filter(|line| !line.contains(": lost: ")).collect();
    assert!(unexpected.is_empty(), "{what}: {unexpected:#?}");
}

fn ratio(window: &Window, baseline: &Window) -> f64 {
    (window.p99.as_secs_f64() / baseline.p99.as_secs_f64() * 100.0).round() / 100.0
}

#[test]
#[ignore = "alone: make test-long"]
fn drones_come_and_go_while_clients_work() {
    let plan = mesh::Plan::of(3, 2)
        .spread()
        .with("KEYVAL__NODE_EXPIRY", "8s")
        .with("KEYVAL__NODE__ON_TERM", "leave")
        .with("KEYVAL__NODE__GRACE", "120s");
    let mut loaded = LoadedMesh::begin(plan);
    let before = loaded.bytes();
    loaded.measure_during("a fourth node joins", false, |loaded| {
        loaded.mesh.add(1);
        loaded.until_even(4);
    });
    loaded.until_freed(before);
    loaded.measure_during("a fifth node joins", false, |loaded| {
        loaded.mesh.add(3);
        loaded.until_even(5);
    });
    loaded.until_freed(before);
    let name = loaded.mesh.nodes[3].name.clone();
    let preview = loaded.mesh.ctl(2, &["drain", &name, "--dry-run"]).expect("an answer");
    assert!(preview["lines"][0].as_str().is_some_and(|line| line.contains("copies are made")), "{preview}");
    loaded.measure_during("the fourth is drained", false, |loaded| {
        let drained = loaded.mesh.ctl(2, &["drain", &name]).expect("an answer");
        assert!(drained["error"].is_null(), "{drained}");
        loaded.until_even(4);
    });
    assert_eq!(loaded.mesh.ended(3), Some(0), "the process exits cleanly");
    loaded.measure_during("the fifth leaves by SIGTERM", false, |loaded| {
        loaded.mesh.terminate(4);
        loaded.until_even(3);
    });
    assert_eq!(loaded.mesh.ended(4), Some(0), "the process exits cleanly");
    // Kill a node other than the commander. Elections have their own tests.
    let victim = (1..3).find(|node| Some(*node) != loaded.mesh.commander_seen_by(0).map(|it| it.0)).expect("another");
    loaded.mesh.kill(victim);
    until("its ranges are served by others", Duration::from_secs(10), || {
        loaded.mesh.ctl(0, &["status"]).is_some_and(|status| status["ranges"]["served"] == 1024)
    });
    std::thread::sleep(Duration::from_secs(1)); // deliberate delay: commands sent to the killed node have failed by then
    assert_only_lost("the third was killed", &loaded.load.take_wrong());
    loaded.measure_during("the third was killed, and expires", true, |loaded| loaded.until_even(2));
    let moved = loaded.load.moved();
    let wrong = loaded.end(0);
    assert!(wrong.is_empty(), "{wrong:#?}");
    eprintln!("{moved} MOVED replies");
}

#[test]
#[ignore = "alone: make test-long"]
fn six_drones_come_and_leave_together_and_then_the_commander_is_killed() {
    let plan = mesh::Plan::of(3, 2).spread().with("KEYVAL__NODE__ON_TERM", "leave").with("KEYVAL__NODE__GRACE", "27s");
    let mut loaded = LoadedMesh::begin(plan);
    let open: Vec<usize> = (0..3).map(|node| loaded.mesh.open_files(node)).collect();
    loaded.measure_during("six nodes join", false, |loaded| {
        (0..6).for_each(|at| _ = loaded.mesh.add(at % 3));
        loaded.until_even(9);
    });
    loaded.measure_during("they leave by SIGTERM, all at once", false, |loaded| {
        (3..9).for_each(|node| loaded.mesh.terminate(node));
        loaded.until_even(3);
    });
    until("their processes have ended", Duration::from_secs(10), || (3..9).all(|node| loaded.mesh.is_gone(node)));
    (3..9).for_each(|node| assert_eq!(loaded.mesh.ended(node), Some(0), "the process exits cleanly"));
    // The remaining nodes may have opened one more link to and from each other. Leaked links to six nodes would exceed that.
    until("links to those who left are closed", Duration::from_secs(10), || {
        (0..3).all(|node| loaded.mesh.open_files(node) <= open[node] + 4)
    });
    let (commander, term) = loaded.mesh.commander(&[0, 1, 2]);
    let killed = Instant::now();
    loaded.mesh.kill(commander);
    let others = loaded.mesh.others(commander);
    let others: Vec<usize> = others.into_iter().filter(|node| *node < 3).collect();
    until("a new commander is elected", Duration::from_secs(10), || {
        others.iter().all(|node| loaded.mesh.commander_seen_by(*node).is_some_and(|(_, now)| now > term))
    });
    let took = killed.elapsed();
    eprintln!("a new commander was elected {took:?} after the commander was killed");
    assert!(took <= Duration::from_secs(1), "{took:?}");
    until("its ranges are served by others", Duration::from_secs(10), || {
        loaded.mesh.ctl(others[0], &["status"]).is_some_and(|status| status["ranges"]["served"] == 1024)
    });
    assert_only_lost("the commander was killed", &loaded.end(others[0]));
}

/// The maximum latency of any operation while a node restarts.
const LONGEST: Duration = Duration::from_millis(500);

/// The number of replicas during the rolling restart.
const COPIES: u8 = 3;

#[test]
#[ignore = "alone: make test-long"]
fn a_rolling_restart_causes_no_error_or_long_delay() {
    let mut loaded = LoadedMesh::begin(mesh::Plan::of(5, COPIES).spread());
    for node in 0..5 {
        loaded.load.forget();
        let other = (node + 1) % 5;
        loaded.mesh.terminate(node);
        until("the process has exited", Duration::from_secs(10), || {
            assert_others_serve(&loaded.mesh, other, node);
            loaded.mesh.is_gone(node)
        });
        loaded.mesh.restart(node);
        until("it is back, and every range has its copies", PATIENCE, || {
            assert_others_serve(&loaded.mesh, other, node);
            loaded.mesh.may_go_on(other)
        });
        let (window, wrong) = (loaded.load.window(), loaded.load.take_wrong());
        eprintln!("node {} was restarted: {window}", node + 1);
        assert!(wrong.is_empty(), "{wrong:#?}");
        assert!(window.longest <= LONGEST, "{window}");
    }
    let wrong = loaded.end(0);
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Asserts that every range has at least `COPIES - 1` serving replicas on nodes other than `gone`.
fn assert_others_serve(mesh: &Mesh, at: usize, gone: usize) {
    let Some(map) = mesh.ctl(at, &["map"]) else { return };
    for run in map["runs"].as_array().into_iter().flatten() {
        let serves =
            |replica: &&Value| replica["state"] != "loading" && replica["name"] != mesh.nodes[gone].name.as_str();
        let serving = run["holders"].as_array().map_or(0, |holders| holders.iter().filter(serves).count());
        assert!(serving >= usize::from(COPIES) - 1, "{run}");
    }
}
