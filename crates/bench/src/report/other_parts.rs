//! The tables of the parts that `make bench` runs only on request, and the list of runs.

use super::format::{label, plain, short, spread, table};
use super::newest;
use crate::results::{Case, Figures, Idle, Memory, Move, ResidentCopy, Results, Spread};

/// The parts that consist of cases, with their headings.
const CASE_PARTS: [(&str, &str); 4] = [
    ("archive", "What the archive costs"),
    ("compare", "GET and SET on one node"),
    ("echo", "Against an echo server"),
    ("replicated", "Against Redis Cluster and etcd"),
];

/// A section for each of these parts that any of `runs` has.
pub(super) fn sections(runs: &[Results]) -> String {
    let mut text = String::new();
    let mut add = |heading: &str, table: Option<String>| text.extend(table.map(|it| format!("## {heading}\n\n{it}")));
    add("Memory", newest(runs, |run| !run.memory.is_empty()).map(memory));
    add("Memory of one copy", newest(runs, |run| !run.resident.is_empty()).map(resident));
    add("Memory of collections", newest(runs, |run| !run.collections.is_empty()).map(collections));
    add("Latency while the keyspace grows", newest(runs, |run| !run.stalls.is_empty()).map(stalls));
    add("Idle connections", newest(runs, |run| !run.idle.is_empty()).map(idle));
    add("A drone joins", newest(runs, |run| !run.moves.is_empty()).map(moves));
    for (part, heading) in CASE_PARTS {
        add(heading, newest(runs, |run| run.cases_of(part).next().is_some()).map(|run| cases(run, part)));
    }
    text
}

/// When, on what and against which versions each run was made.
pub(super) fn hardware(runs: &[Results]) -> String {
    let row = |run: &Results| {
        let machine = &run.machine;
        let versions: Vec<String> = run.versions.iter().map(|(name, version)| format!("{name} {version}")).collect();
        let missing = run.missing.iter().map(|name| format!("{name} not installed"));
        let failures = run.failures.iter().map(|why| format!("**not finished**: {why}"));
        let cells = [
            parts(run),
            format!("{}{}", run.date, if run.quick { ", quick" } else { "" }),
            format!("{} of {} s", run.rounds, run.seconds),
            format!(
                "{}, {} cores, {:.0} GiB, Linux {}",
                machine.cpu, machine.cores, machine.memory_gib, machine.kernel
            ),
            machine.load.clone(),
            versions.into_iter().chain(missing).chain(failures).collect::<Vec<_>>().join(", "),
        ];
        cells.iter().map(|cell| plain(cell)).collect()
    };
    let head = ["Part", "Date", "Timed rounds", "Machine", "Load at the start", "Versions"];
    format!("## Hardware\n\n{}", table(&head, runs.iter().rev().map(row)))
}

fn parts(run: &Results) -> String {
    let others = [
        ("memory", run.memory.is_empty() && run.collections.is_empty()),
        ("resident", run.resident.is_empty()),
        (crate::compression::PART, run.compressed.is_empty() && run.cache_misses.is_none()),
        ("growth latency", run.stalls.is_empty()),
        ("growth", run.growth.is_empty()),
        ("moves", run.moves.is_empty()),
        ("failover", run.failovers.is_empty()),
        (crate::cross_range::PART, run.large_copies.is_empty()),
    ];
    let others = others.into_iter().filter(|(_, is_empty)| !is_empty).map(|(name, _)| name);
    distinct(run.cases.iter().map(|case| case.part.as_str()).chain(others)).join(", ")
}

fn cases(run: &Results, part: &str) -> String {
    let row = |case: &Case, server: &String, Figures { cpu_ns, rate, p50_us, p99_us, .. }: &Figures| {
        let mut row = vec![plain(&case.title()), plain(server)];
        row.extend([cpu_ns.median / 1e3, rate.median, p50_us.median, p99_us.median].map(short));
        row.push(case.ratios.get(server).map(|ratios| spread(&ratios.rate)).unwrap_or_default());
        row
    };
    let rows = run.cases_of(part).flat_map(|case| case.peers.iter().map(move |(server, it)| row(case, server, it)));
    let head = ["Case", "Server", "CPU, µs", "Commands/s", "p50, µs", "p99, µs", "keyval's rate over this"];
    table(&head, rows)
}

/// The overhead of each server, at the largest key count of each stage.
fn memory(run: &Results) -> String {
    fn stage(it: &Memory) -> (&str, usize, bool) {
        (&it.moment, it.value, it.expiry)
    }
    let servers = distinct(run.memory.iter().map(|it| it.peer.as_str()));
    let row = |wanted| {
        let last = |server: &str| run.memory.iter().rfind(|it| it.peer == server && stage(it) == wanted);
        let Memory { keys, value, expiry, moment, .. } = last(servers[0])?;
        let expiry = if *expiry { " with an expiry" } else { "" };
        let mut row = vec![format!("{}: {keys} keys{expiry}, {value}-byte values", plain(moment))];
        row.extend(servers.iter().map(|server| last(server).map(|it| short(it.overhead)).unwrap_or_default()));
        Some(row)
    };
    let mut head = vec!["Overhead, bytes per key".to_owned()];
    head.extend(servers.iter().map(|server| label(server, run)));
    table(&head, distinct(run.memory.iter().map(stage)).into_iter().filter_map(row))
}

fn collections(run: &Results) -> String {
    let servers = distinct(run.collections.iter().map(|it| it.peer.as_str()));
    let row = |(what, elements): (&str, u32)| {
        let find = |server: &str| run.collections.iter().find(|it| it.peer == server && it.what == what);
        let cell = |server: &str| find(server).map(|it| short(it.bytes as f64 / f64::from(elements)));
        let mut row = vec![format!("{}: {elements} elements", plain(what))];
        row.extend(servers.iter().map(|server| cell(server).unwrap_or_default()));
        row
    };
    let mut head = vec!["Resident bytes per element".to_owned()];
    head.extend(servers.iter().map(|server| label(server, run)));
    table(&head, distinct(run.collections.iter().map(|it| (it.what.as_str(), it.elements))).into_iter().map(row))
}

fn resident(run: &Results) -> String {
    let row = |ours: &ResidentCopy| {
        let valkey = run.resident.iter().find(|it| it.peer == "valkey" && it.moment == ours.moment);
        vec![
            format!("{} random values of 1 kB on average, {}", ours.keys, plain(&ours.moment)),
            short(ours.bytes as f64 / 1e6),
            valkey.map(|valkey| short(valkey.bytes as f64 / 1e6)).unwrap_or_default(),
            valkey.map(|valkey| format!("{:.2}", ours.bytes as f64 / valkey.bytes as f64)).unwrap_or_default(),
        ]
    };
    let head = ["Resident when idle", "Largest node, MB", "Valkey's replica, MB", "keyval / Valkey"];
    table(&head, run.resident.iter().filter(|it| it.peer == "keyval").map(row))
}

fn stalls(run: &Results) -> String {
    let row = |server: &str| {
        let rounds: Vec<_> = run.stalls.iter().filter(|it| it.peer == server).collect();
        let last = rounds[rounds.len() - 1];
        vec![
            format!("{}, up to {} keys", label(server, run), last.keys),
            short(Spread::of(rounds.iter().map(|it| it.p99_us).collect()).median),
            short(Spread::of(rounds.iter().map(|it| it.longest_us).collect()).median),
            last.recurring_us.map(short).unwrap_or_default(),
        ]
    };
    let servers = distinct(run.stalls.iter().map(|it| it.peer.as_str()));
    table(&["Server", "p99, µs", "Longest, µs", "Longest recurring, µs"], servers.into_iter().map(row))
}

fn idle(run: &Results) -> String {
    let row = |it: &Idle| {
        let mut row = vec![label(&it.peer, run), it.connections.to_string()];
        row.extend([it.bytes_each, it.cpu_ns_without / 1e3, it.cpu_ns_with / 1e3].map(short));
        row
    };
    table(
        &["Server", "Idle connections", "Bytes each", "CPU per GET without, µs", "With, µs"],
        run.idle.iter().map(row),
    )
}

fn moves(run: &Results) -> String {
    let columns: [fn(&Move) -> Option<f64>; 5] = [
        |it| Some(it.rate_mb_s),
        |it| Some(it.p99_us),
        |it| Some(it.p99_before_us),
        |it| it.bare_mb_s,
        |it| it.redis_mb_s,
    ];
    let row = |budget: &str| {
        let cell = |column: fn(&Move) -> Option<f64>| {
            let figures: Vec<f64> = run.moves.iter().filter(|it| it.budget == budget).filter_map(column).collect();
            if figures.is_empty() { String::new() } else { short(Spread::of(figures).median) }
        };
        [plain(budget)].into_iter().chain(columns.map(cell)).collect()
    };
    let head =
        ["`placement.budget`", "MB/s", "p99 of GET, µs", "Before, µs", "Plain TCP copy, MB/s", "Redis Cluster, MB/s"];
    table(&head, distinct(run.moves.iter().map(|it| it.budget.as_str())).into_iter().map(row))
}

/// The items without repeats, in the order in which they first appear.
pub(crate) fn distinct<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut seen = Vec::new();
    for item in items {
        if !seen.contains(&item) {
            seen.push(item);
        }
    }
    seen
}
