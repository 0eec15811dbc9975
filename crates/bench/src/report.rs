//! `keyval bench report`: pages of what was measured. Tables go between two marks of docs/performance.md, bars beside it.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;

use super::goals::{self, Measured};
use super::plot::{self, Group};
use super::results::{Case, Figures, Results, Spread};
use keyval_os::output::say;

const BEGIN: &str = "<!-- results: written by keyval bench report -->";
const END: &str = "<!-- end of results -->";

/// Of which runs, and where to.
#[derive(Debug, Args)]
pub(super) struct Arguments {
    /// Results of runs, of all parts or of some. Each part is told in full of the newest run that has it; of the others, what became of the
    /// goals.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Folder with performance.md, where tables are put; bars go to its folder performance.
    #[arg(long, value_name = "DIR", default_value = "docs")]
    into: PathBuf,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), String> {
    let mut all = arguments.files.iter().map(|path| read(path)).collect::<Result<Vec<_>, _>>()?;
    all.sort_by_key(|results| results.at);
    let newest = newest(&all);
    let folder = arguments.into.join("performance");
    fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let drawn = draw(&newest, &folder)?;
    put(&arguments.into.join("performance.md"), &text(&all, &newest, &drawn))
}

/// Of each part what the newest run has that has any of it. The oldest comes first.
fn newest(all: &[Results]) -> Results {
    fn fill<T: Clone>(newest: &mut Vec<T>, older: &[T]) {
        if newest.is_empty() {
            newest.extend_from_slice(older);
        }
    }
    let mut newest = all.last().expect("at least one is demanded").clone();
    for older in all.iter().rev().skip(1) {
        let parts: BTreeSet<String> = newest.cases.iter().map(|case| case.part.clone()).collect();
        newest.cases.extend(older.cases.iter().filter(|case| !parts.contains(&case.part)).cloned());
        fill(&mut newest.idle, &older.idle);
        fill(&mut newest.memory, &older.memory);
        fill(&mut newest.stalls, &older.stalls);
        fill(&mut newest.moves, &older.moves);
        fill(&mut newest.failovers, &older.failovers);
    }
    newest
}

/// What a run measured.
fn parts(results: &Results) -> String {
    let mut parts: Vec<&str> = results.cases.iter().map(|case| case.part.as_str()).collect();
    parts.dedup();
    let others = [
        ("memory", results.memory.is_empty()),
        ("growth latency", results.stalls.is_empty()),
        ("moves", results.moves.is_empty()),
        ("failover", results.failovers.is_empty()),
    ];
    parts.extend(others.iter().filter(|(_, is_empty)| !is_empty).map(|(name, _)| *name));
    parts.join(", ")
}

fn read(path: &Path) -> Result<Results, String> {
    let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))
}

/// Puts the text between the marks.
fn put(path: &Path, text: &str) -> Result<(), String> {
    let failed = |error| format!("{}: {error}", path.display());
    let page = fs::read_to_string(path).map_err(failed)?;
    let page = between(&page, text).ok_or_else(|| format!("{}: has no marks {BEGIN} and {END}", path.display()))?;
    fs::write(path, page).map_err(failed)?;
    say(format_args!("{} has the newest figures", path.display()));
    Ok(())
}

fn between(page: &str, text: &str) -> Option<String> {
    let (before, rest) = page.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{BEGIN}\n{text}{END}{after}"))
}

fn text(all: &[Results], newest: &Results, drawn: &[(&str, &str)]) -> String {
    let parts = [
        of_goals(all),
        "### Runs and hardware\n\nEach table shows the newest run of its part.\n\n".to_owned(),
        all.iter().rev().map(of_run).collect(),
        drawn.iter().map(|(file, title)| format!("![{title}](performance/{file})\n\n")).collect(),
        of_cases("One node", newest, "compare"),
        of_cases("Against an echo server on the same runtime", newest, "echo"),
        of_cases("Replication on three nodes", newest, "replicated"),
        of_cases("Persistence", newest, "archive"),
        of_idle(newest),
        of_memory(newest),
        of_stalls(newest),
        of_moves(newest),
        of_failovers(newest),
    ];
    parts.concat()
}

/// Each goal with the result of the newest run that measured it.
fn of_goals(all: &[Results]) -> String {
    let mut text = String::from("\n### Goals\n\n| | goal | measured | run |\n|---|---|---|---|\n");
    for goal in goals::all() {
        let mut runs = all.iter().rev().filter_map(|results| Some((results, goal.measured(results)?)));
        let newest = runs.next().map_or("not measured |".to_owned(), |(results, measured)| {
            let verdict = if goal.limit.is_met(measured.figure) { "reached" } else { "**missed**" };
            format!("{} {verdict} | {}{}", cell(&measured), results.date, if results.quick { ", quick" } else { "" })
        });
        let _ = writeln!(text, "| {} | {} | {newest} |", goal.what, goal.limit.told());
    }
    text + "\n"
}

fn cell(measured: &Measured) -> String {
    let ends = measured.ends.map_or(String::new(), |(least, most)| format!(" ({} to {})", short(least), short(most)));
    let remark = if measured.remark.is_empty() { String::new() } else { format!(", {}", measured.remark) };
    format!("{}{ends}{remark}:", short(measured.figure))
}

/// Three digits that matter.
fn short(figure: f64) -> String {
    match figure.abs() {
        size if size >= 100.0 => format!("{figure:.0}"),
        size if size >= 10.0 => format!("{figure:.1}"),
        _ => format!("{figure:.2}"),
    }
}

fn of_run(results: &Results) -> String {
    let failed: String = results.failures.iter().map(|why| format!(" **Not finished**: {why}.")).collect();
    let Results { machine, cores, rounds, seconds, date, .. } = results;
    let versions: Vec<String> =
        results.versions.iter().map(|(name, version)| format!("{name} {version}").trim().to_owned()).collect();
    let versions = if versions.is_empty() { String::new() } else { format!(" Versions: {}.", versions.join(", ")) };
    let missing = match results.missing.is_empty() {
        true => String::new(),
        false => format!(" Not installed, so not measured: {}.", results.missing.join(", ")),
    };
    format!(
        "- {date}{}: {}; {rounds} rounds of {seconds} s per case and server. {}, {} cores, \
         {:.0} GiB, Linux {}, load {} at the start. Servers on core {:?}, client on {:?} (multi-node parts: servers on all cores but one).\
         {versions}{missing}{failed}\n\n",
        if results.quick { ", quick" } else { "" },
        parts(results),
        machine.cpu,
        machine.cores,
        machine.memory_gib,
        machine.kernel,
        machine.load,
        cores.server,
        cores.client,
    )
}

fn of_cases(title: &str, results: &Results, part: &str) -> String {
    let cases: Vec<&Case> = results.cases.iter().filter(|case| case.part == part).collect();
    if cases.is_empty() {
        return String::new();
    }
    let mut text = format!(
        "### {title}\n\n| | pipeline | connections | value | server | CPU, ns/op | ops/s | p50, µs | p99, µs | p99.9, µs | \
         cores busy | client, ns/op | keyval's CPU ratio | keyval's rate ratio |\n|---|--:|--:|--:|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|\n"
    );
    for case in cases {
        let workers = if case.workers > 1 { format!(", {} workers", case.workers) } else { String::new() };
        for (name, figures) in &case.peers {
            let Case { what, pipeline, connections, value, .. } = case;
            let Figures { cpu_ns, rate, p50_us, p99_us, p999_us, busy, client_ns } = figures;
            let (cpu, faster) = case
                .ratios
                .get(name)
                .map_or_else(Default::default, |ratios| (spread(&ratios.cpu), spread(&ratios.rate)));
            let _ = writeln!(
                text,
                "| {what}{workers} | {pipeline} | {connections} | {value} | {name} | {} | {:.0} | {:.0} | {:.0} | {:.0} | {:.2} | {:.0} | {cpu} | {faster} |",
                ends(cpu_ns),
                rate.median,
                p50_us.median,
                p99_us.median,
                p999_us.median,
                busy.median,
                client_ns.median
            );
        }
    }
    // Result files and `--filter` identify these cases by the names on the left.
    text.replace("plain door", "client port").replace("cluster door", "cluster port") + "\n"
}

fn spread(spread: &Spread) -> String {
    format!("{} ({} to {})", short(spread.median), short(spread.least), short(spread.most))
}

fn ends(spread: &Spread) -> String {
    format!("{:.0} ({:.0} to {:.0})", spread.median, spread.least, spread.most)
}

fn table(title: &str, head: &[&str], rows: Vec<Vec<String>>) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
    let head: Vec<String> = head.iter().map(|word| (*word).to_owned()).collect();
    let rule = format!("|---|{}\n", "--:|".repeat(head.len() - 1));
    let rows: String = rows.iter().map(|row| line(row)).collect();
    format!("### {title}\n\n{}{rule}{rows}\n", line(&head))
}

fn of_idle(results: &Results) -> String {
    let row = |it: &super::results::Idle| {
        let figures = [it.bytes_each, it.rate_without, it.rate_with, it.cpu_ns_without, it.cpu_ns_with];
        let mut row = vec![it.peer.clone(), it.connections.to_string()];
        row.extend(figures.map(|figure| format!("{figure:.0}")));
        row
    };
    let head = ["", "idle", "bytes each", "ops/s without", "ops/s with", "CPU, ns/op without", "CPU, ns/op with"];
    table("Idle connections", &head, results.idle.iter().map(row).collect())
}

fn of_memory(results: &Results) -> String {
    let row = |it: &super::results::Memory| {
        let expiry = if it.expiry { "yes" } else { "no" };
        let (bytes, overhead) = (format!("{:.0}", it.bytes as f64 / 1e6), format!("{:.1}", it.overhead));
        let keys = it.keys.to_string();
        vec![it.peer.clone(), it.moment.clone(), keys, it.value.to_string(), expiry.to_owned(), bytes, overhead]
    };
    let head = ["", "when", "keys", "value", "expiry", "resident, MB", "overhead, bytes/key"];
    table("Memory", &head, results.memory.iter().map(row).collect())
}

fn of_stalls(results: &Results) -> String {
    let row = |it: &super::results::Stall| {
        let figures = [it.rate, it.asked as f64, it.p50_us, it.p99_us, it.longest_us];
        let mut row = vec![it.peer.clone(), it.keys.to_string()];
        row.extend(figures.map(|figure| format!("{figure:.0}")));
        row.push(it.recurring_us.map(|wait| format!("{wait:.0}")).unwrap_or_default());
        row
    };
    let head = ["", "keys", "writes/s", "GETs", "p50, µs", "p99, µs", "max, µs", "max recurring, µs"];
    table("Latency while the keyspace grows", &head, results.stalls.iter().map(row).collect())
}

fn of_moves(results: &Results) -> String {
    let row = |it: &super::results::Move| {
        let figures = [it.held_mb, it.moved_mb, it.seconds, it.rate_mb_s, it.p99_us, it.p99_before_us];
        let mut row = vec![it.budget.clone()];
        row.extend(figures.map(short));
        row.extend([it.bare_mb_s, it.redis_mb_s].map(|rate| rate.map(short).unwrap_or_default()));
        row
    };
    let ours = ["`placement.budget`", "held, MB", "sent, MB", "seconds", "MB/s", "p99 of GET, µs", "before, µs"];
    let head = [&ours[..], &["plain TCP copy, MB/s", "Redis Cluster, MB/s"]].concat();
    table("A drone joins", &head, results.moves.iter().map(row).collect())
}

fn of_failovers(results: &Results) -> String {
    if results.failovers.is_empty() {
        return String::new();
    }
    let gap = Spread::of(results.failovers.iter().map(|it| it.gap_s).collect());
    let well = Spread::of(results.failovers.iter().map(|it| it.well_after_s).collect());
    let row = |what: &str, figures: &Spread| vec![what.to_owned(), spread(figures)];
    let title = format!("kill -9 of one of three nodes, two copies, {} times", results.failovers.len());
    table(
        &title,
        &["", "seconds"],
        vec![
            row("longest gap between writes to one key", &gap),
            row("until the mesh is healthy, including the restart", &well),
        ],
    )
}

/// Bars that can be drawn.
struct Plot {
    file: &'static str,
    title: &'static str,
    unit: &'static str,
    part: &'static str,
    figure: fn(&Figures) -> Spread,
}

/// Draws what there is; gives files and titles.
fn draw(results: &Results, folder: &Path) -> Result<Vec<(&'static str, &'static str)>, String> {
    let plot = |file, title, unit, part, figure| Plot { file, title, unit, part, figure };
    let plots = [
        plot("cpu.svg", "Server CPU per command, 64 B, 50 connections", "nanoseconds", "compare", |it| it.cpu_ns),
        plot("rate.svg", "Commands per second on one core, 64 B, 50 connections", "ops/s", "compare", |it| it.rate),
        plot(
            "copies.svg",
            "SETs per second, two copies, 50 connections, all nodes on the same cores",
            "ops/s",
            "replicated",
            |it| it.rate,
        ),
    ];
    let mut drawn = Vec::new();
    for Plot { file, title, unit, part, figure } in plots {
        let groups = groups(results, part, figure);
        if !groups.is_empty() {
            plot::bars(&folder.join(file), title, unit, &groups)?;
            drawn.push((file, title));
        }
    }
    Ok(drawn)
}

fn groups(results: &Results, part: &str, figure: fn(&Figures) -> Spread) -> Vec<Group> {
    let whats: &[&str] = if part == "compare" { &["GET", "SET"] } else { &["SET, 2 copies"] };
    let shapes = whats.iter().flat_map(|what| [1, 16, 64].map(|pipeline| (*what, pipeline)));
    let group = |(what, pipeline): (&str, usize)| {
        let case = goals::find(results, part, what, (pipeline, 50))?;
        let bars = case.peers.iter().map(|(name, figures)| (name.clone(), figure(figures))).collect();
        Some(Group { label: format!("{what}, {pipeline}"), bars })
    };
    shapes.filter_map(group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_stands_between_the_marks_is_replaced() {
        let page = format!("before {BEGIN}old{END} after");
        let new = between(&page, "new\n").unwrap();
        assert_eq!(new, format!("before {BEGIN}\nnew\n{END} after"));
        assert_eq!(between(&new, "new\n").unwrap(), new);
        assert!(between("none", "new").is_none());
    }

    #[test]
    fn each_part_is_of_the_newest_run_that_has_it() {
        let run = |name: &str, moves: &[&str], failovers: &[f64]| -> Results {
            let moves = moves.iter().map(|budget| {
                serde_json::json!({"budget": budget, "held_mb": 1.0, "moved_mb": 1.0, "seconds": 1.0, "rate_mb_s": 1.0, "p99_us": 1.0, "p99_before_us": 1.0})
            });
            let failovers = failovers.iter().map(|gap| serde_json::json!({"gap_s": gap, "well_after_s": 1.0}));
            let run = serde_json::json!({
                "at": 1, "date": name, "commit": name, "quick": false, "rounds": 1, "seconds": 1.0, "cores": {"server": [1], "client": [0]},
                "machine": {"cpu": "", "cores": 2, "memory_gib": 1.0, "kernel": "", "load": ""}, "versions": {}, "missing": [], "cases": [],
                "idle": [], "memory": [], "stalls": [], "failures": [],
                "moves": moves.collect::<Vec<_>>(), "failovers": failovers.collect::<Vec<_>>(),
            });
            serde_json::from_value(run).unwrap()
        };
        let all = [run("first", &["8MiB", "0B"], &[0.5]), run("second", &[], &[0.6]), run("third", &["0B"], &[])];
        let newest = newest(&all);
        assert_eq!((newest.commit.as_str(), newest.moves.len(), newest.failovers[0].gap_s), ("third", 1, 0.6));
        assert_eq!((parts(&all[0]), parts(&all[2])), ("moves, failover".to_owned(), "moves".to_owned()));
        let goals = of_goals(&all);
        assert!(goals.contains("| ≥ 200 | 1.00: **missed** | third |"), "{goals}");
        assert!(goals.contains("| ≤ 2 | 1.00: reached | first |"), "{goals}");
    }

    #[test]
    fn figures_have_three_digits() {
        assert_eq!([0.123, 1.5, 42.25, 1234.5].map(short), ["0.12", "1.50", "42.2", "1234"]);
    }
}
