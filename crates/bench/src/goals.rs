//! The performance goals, and the measured figure for each.

use super::moves::UNTHROTTLED;
use super::results::{Case, Move, Ratios, Results, Spread};

/// A goal.
pub(super) struct Goal {
    pub(super) what: String,
    pub(super) limit: Limit,
    measured: Box<Look>,
}

/// How to find the figure among results.
type Look = dyn Fn(&Results) -> Option<Measured>;

/// Where it is reached.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    AtMost(f64),
    AtLeast(f64),
}

/// A figure, and how it is to be understood.
#[derive(Clone, Debug, Default)]
pub(super) struct Measured {
    pub(super) figure: f64,
    pub(super) ends: Option<(f64, f64)>,
    pub(super) remark: String,
}

impl Goal {
    fn new(what: impl Into<String>, limit: Limit, measured: impl Fn(&Results) -> Option<Measured> + 'static) -> Self {
        Self { what: what.into(), limit, measured: Box::new(measured) }
    }

    /// What a run has to say of it; none where it was not measured.
    pub(super) fn measured(&self, results: &Results) -> Option<Measured> {
        (self.measured)(results)
    }
}

impl Limit {
    pub(super) fn is_met(self, figure: f64) -> bool {
        match self {
            Self::AtMost(limit) => figure <= limit,
            Self::AtLeast(limit) => figure >= limit,
        }
    }

    pub(super) fn told(self) -> String {
        match self {
            Self::AtMost(limit) => format!("≤ {limit}"),
            Self::AtLeast(limit) => format!("≥ {limit}"),
        }
    }
}

/// All goals.
pub(super) fn all() -> Vec<Goal> {
    [beside("Redis", "redis"), beside("Valkey", "valkey"), of_writes(), of_growth()].into_iter().flatten().collect()
}

/// Of one node beside a peer.
fn beside(name: &str, peer: &'static str) -> Vec<Goal> {
    let mut goals = Vec::new();
    let mut add = |figure: &str, pipeline, limit, ratio: fn(&Ratios) -> Spread| {
        for what in ["GET", "SET"] {
            let title = format!("{figure} {what} vs {name}, pipeline {pipeline}");
            goals.push(Goal::new(title, limit, move |it| to(it, "compare", what, (pipeline, 50), peer, ratio)));
        }
    };
    for (pipeline, most) in [(1, 0.95), (16, 0.5), (64, 0.35)] {
        add("CPU of a", pipeline, Limit::AtMost(most), |it| it.cpu);
    }
    for (pipeline, least) in [(16, 1.8), (64, 2.5)] {
        add("rate of", pipeline, Limit::AtLeast(least), |it| it.rate);
    }
    goals
}

/// Of writes that reach other nodes, or a disk.
fn of_writes() -> Vec<Goal> {
    use Limit::{AtLeast, AtMost};
    let cpu = |ratios: &Ratios| ratios.cpu;
    let rate = |ratios: &Ratios| ratios.rate;
    let copies = |pipeline, connections, ratio: fn(&Ratios) -> Spread| {
        let peer = "redis cluster, WAIT";
        move |results: &Results| to(results, "replicated", "SET, 2 copies", (pipeline, connections), peer, ratio)
    };
    vec![
        Goal::new(
            "two copies: rate of SET vs Redis Cluster with WAIT 1, pipeline 1",
            AtLeast(2.0),
            copies(1, 50, rate),
        ),
        Goal::new("two copies: CPU of a SET vs Redis Cluster with WAIT 1, pipeline 1", AtMost(1.0), copies(1, 50, cpu)),
        Goal::new(
            "two copies: p50 of one connection vs Redis Cluster with WAIT 1",
            AtMost(1.0),
            copies(1, 1, |it| it.p50),
        ),
        Goal::new(
            "two copies: p99 of one connection vs Redis Cluster with WAIT 1",
            AtMost(1.0),
            copies(1, 1, |it| it.p99),
        ),
        Goal::new("two copies: rate of SET at pipeline 16 vs etcd", AtLeast(50.0), move |results: &Results| {
            to(results, "replicated", "SET, 2 copies, beside etcd", (16, 50), "etcd", rate)
        }),
        Goal::new("through, 64 clients: rate of SET vs Redis with appendfsync always", AtLeast(1.0), |it| {
            to(it, "archive", "SET, through", (1, 64), "redis, always", |it| it.rate)
        }),
        Goal::new("through, 64 clients: rate of SET vs one client", AtLeast(10.0), |it| {
            to(it, "archive", "SET, through", (1, 64), "keyval, one client", |it| it.rate)
        }),
        Goal::new("behind, two copies: rate of SET at pipeline 16 vs no archive", AtLeast(0.85), |it| {
            to(it, "archive", "SET, 2 copies, behind", (16, 50), "keyval, off", |it| it.rate)
        }),
    ]
}

/// Of more keys, more nodes and more connections.
fn of_growth() -> Vec<Goal> {
    use Limit::{AtLeast, AtMost};
    vec![
        Goal::new("memory overhead at 5 million keys, bytes/key", AtMost(32.0), |it| overhead(it, false)),
        Goal::new("the same with expiry", AtMost(40.0), |it| overhead(it, true)),
        Goal::new("max latency while growing to 10 million keys, ms", AtMost(2.0), longest),
        Goal::new("max latency that recurs at the same key count in every round, ms", AtMost(2.0), recurring),
        Goal::new("a drone joins, unthrottled, MB/s", AtLeast(200.0), moved),
        Goal::new("the same at the default budget: client p99 vs before the join", AtMost(2.0), noticed),
        Goal::new("an idle connection, bytes", AtMost(8_192.0), idle),
        Goal::new("CPU of a GET beside 10,000 idle connections vs none", AtMost(1.1), beside_idle),
    ]
}

/// The case of this kind with the usual value.
pub(super) fn find<'r>(
    results: &'r Results,
    part: &str,
    what: &str,
    (pipeline, connections): (usize, usize),
) -> Option<&'r Case> {
    let is_it = |case: &&Case| {
        case.part == part
            && case.what == what
            && case.pipeline == pipeline
            && case.connections == connections
            && case.value == 64
            && case.workers == 1
    };
    results.cases.iter().find(is_it)
}

fn to(
    results: &Results,
    part: &str,
    what: &str,
    shape: (usize, usize),
    peer: &str,
    ratio: fn(&Ratios) -> Spread,
) -> Option<Measured> {
    let spread = ratio(find(results, part, what, shape)?.ratios.get(peer)?);
    Some(Measured { figure: spread.median, ends: Some((spread.least, spread.most)), remark: String::new() })
}

/// The worse of all sizes, at the number of keys that comes nearest.
fn overhead(results: &Results, expiry: bool) -> Option<Measured> {
    let ours = results.memory.iter().filter(|it| it.peer == "keyval" && it.moment == "filled" && it.expiry == expiry);
    let keys = ours.clone().map(|it| it.keys).min_by_key(|keys| keys.abs_diff(5_000_000))?;
    let figure = ours.filter(|it| it.keys == keys).map(|it| it.overhead).fold(f64::MIN, f64::max);
    Some(Measured { figure, ends: None, remark: at_keys(keys, 5_000_000) })
}

fn longest(results: &Results) -> Option<Measured> {
    let ours = results.stalls.iter().filter(|stall| stall.peer == "keyval");
    let keys = ours.clone().map(|stall| stall.keys).max()?;
    let spread = Spread::of(ours.map(|stall| stall.longest_us / 1e3).collect());
    Some(Measured { figure: spread.median, ends: Some((spread.least, spread.most)), remark: at_keys(keys, 10_000_000) })
}

fn recurring(results: &Results) -> Option<Measured> {
    let last = results.stalls.iter().rfind(|stall| stall.peer == "keyval")?;
    Some(Measured { figure: last.recurring_us? / 1e3, ends: None, remark: at_keys(last.keys, 10_000_000) })
}

fn moved(results: &Results) -> Option<Measured> {
    let beside = |name: &str, rate: fn(&Move) -> Option<f64>| {
        let ratios: Vec<f64> = results.moves.iter().filter_map(|moved| Some(moved.rate_mb_s / rate(moved)?)).collect();
        (!ratios.is_empty()).then(|| format!("{:.2} times {name}", Spread::of(ratios).median))
    };
    let others = [beside("a plain TCP copy", |it| it.bare_mb_s), beside("Redis Cluster", |it| it.redis_mb_s)];
    let remark = others.into_iter().flatten().collect::<Vec<_>>().join(", ");
    let measured = of_moves(results, |moved| moved.budget == UNTHROTTLED, |moved| moved.rate_mb_s)?;
    Some(Measured { remark, ..measured })
}

fn noticed(results: &Results) -> Option<Measured> {
    of_moves(results, |moved| moved.budget != UNTHROTTLED, |moved| moved.p99_us / moved.p99_before_us)
}

fn of_moves(results: &Results, is_meant: fn(&&Move) -> bool, figure: fn(&Move) -> f64) -> Option<Measured> {
    let figures: Vec<f64> = results.moves.iter().filter(is_meant).map(figure).collect();
    let spread = (!figures.is_empty()).then(|| Spread::of(figures))?;
    let ends = (spread.least < spread.most).then_some((spread.least, spread.most));
    Some(Measured { figure: spread.median, ends, remark: String::new() })
}

fn idle(results: &Results) -> Option<Measured> {
    let idle = results.idle.iter().find(|idle| idle.peer == "keyval")?;
    Some(Measured { figure: idle.bytes_each, ends: None, remark: String::new() })
}

fn beside_idle(results: &Results) -> Option<Measured> {
    let idle = results.idle.iter().find(|idle| idle.peer == "keyval")?;
    let remark = if idle.connections < 10_000 { format!("beside {} only", idle.connections) } else { String::new() };
    let ratio = idle.cpu_ratio?;
    Some(Measured { figure: ratio.median, ends: Some((ratio.least, ratio.most)), remark })
}

/// A quick run does not get as far.
fn at_keys(keys: u64, wanted: u64) -> String {
    if keys == wanted { String::new() } else { format!("at {keys} keys only") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_met_on_its_side() {
        assert!(Limit::AtMost(0.5).is_met(0.5) && !Limit::AtMost(0.5).is_met(0.51));
        assert!(Limit::AtLeast(2.0).is_met(2.0) && !Limit::AtLeast(2.0).is_met(1.99));
        assert_eq!(Limit::AtMost(0.95).told(), "≤ 0.95");
    }
}
