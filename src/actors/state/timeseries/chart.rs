//! Turns the stored points of a window of time into the columns of a chart.

use std::collections::BTreeMap;

use keyval_messages::node::timeseries::Tier;
use keyval_types::NodeId;
use serde::Serialize;

use super::store::MESH;
use super::{Gauge, Point, Rate, SAMPLE_INTERVAL_MS, Store};

const MAX_COLUMNS: u64 = 480;

/// The most nodes whose memory the mesh's chart shows: the fullest ones.
const MAX_MEMORY_LINES: usize = 8;

/// A chart ends this long before now, so that every node's sample for its last column has arrived.
const SETTLE_MS: u64 = SAMPLE_INTERVAL_MS * 3 / 2;

/// One value for each column. None where nothing was sampled.
type Line = Vec<Option<f32>>;

#[derive(Clone, Copy, Debug)]
pub struct Window {
    pub length_ms: u64,
    /// None for the newest samples.
    pub end_ms: Option<u64>,
}

#[derive(Debug, PartialEq, Serialize)]
pub struct Chart {
    /// The start of the first column, in Unix milliseconds.
    pub start_ms: u64,
    pub step_ms: u64,
    /// The nodes that have samples in the window, by id.
    pub nodes: Vec<ChartNode>,
    /// For a rate, its mean and, with the suffix `_peak`, its highest sample. For a gauge, its highest sample.
    pub series: BTreeMap<String, Line>,
}

#[derive(Debug, PartialEq, Serialize)]
pub struct ChartNode {
    pub id: String,
    pub name: String,
    /// The end of the node's last column that has a sample.
    pub last_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_used_bytes: Option<Line>,
}

/// Where the columns of a chart lie. They are aligned to multiples of their width, so that a moving window does not regroup points.
struct Grid {
    tier: Tier,
    slots_per_column: u64,
    first_column: u64,
    columns: u64,
}

impl Grid {
    fn new(now_ms: u64, window: Window) -> Self {
        let latest_ms = now_ms.saturating_sub(SETTLE_MS);
        let end_ms = window.end_ms.map_or(latest_ms, |end_ms| end_ms.min(latest_ms));
        let age_ms = latest_ms - end_ms + window.length_ms;
        let tier = Tier::ALL.into_iter().find(|tier| age_ms <= tier.span_ms()).unwrap_or(Tier::Coarse);
        let slots_per_column = window.length_ms.div_ceil(tier.step_ms() * MAX_COLUMNS).max(1);
        let step_ms = slots_per_column * tier.step_ms();
        let columns = window.length_ms.div_ceil(step_ms);
        Self { tier, slots_per_column, first_column: (end_ms / step_ms + 1).saturating_sub(columns), columns }
    }

    fn step_ms(&self) -> u64 {
        self.slots_per_column * self.tier.step_ms()
    }

    fn empty_row(&self) -> Vec<Point> {
        vec![Point::EMPTY; self.columns as usize]
    }

    /// One point per column, for one series or for all that have samples.
    fn rows(&self, store: &Store, only: Option<NodeId>) -> BTreeMap<NodeId, Vec<Point>> {
        let first = self.first_column * self.slots_per_column;
        let mut rows = BTreeMap::new();
        for (series, slot, point) in store.points(self.tier, first..first + self.columns * self.slots_per_column) {
            if only.is_none_or(|only| only == series) {
                let row = rows.entry(series).or_insert_with(|| self.empty_row());
                row[((slot - first) / self.slots_per_column) as usize].append(point);
            }
        }
        rows
    }
}

impl Chart {
    /// The chart of one node, or of the whole mesh.
    pub fn new(store: &Store, now_ms: u64, window: Window, node: Option<NodeId>) -> Self {
        let grid = Grid::new(now_ms, window);
        let (start_ms, step_ms) = (grid.first_column * grid.step_ms(), grid.step_ms());
        let mut rows = grid.rows(store, node);
        let mesh_peaks = rows.remove(&MESH).unwrap_or_else(|| grid.empty_row());
        let totals: Vec<Point> =
            mesh_peaks.into_iter().enumerate().map(|(column, peaks)| total(&rows, column, peaks)).collect();
        let fullest = if node.is_none() { fullest(&rows) } else { Vec::new() };
        let describe = |(id, row): (&NodeId, &Vec<Point>)| ChartNode {
            id: id.to_string(),
            name: store.name(*id).map_or_else(|| id.to_string(), str::to_owned),
            last_ms: start_ms + step_ms * row.iter().rposition(|it| !it.is_empty()).map_or(0, |last| last as u64 + 1),
            memory_used_bytes: fullest.contains(id).then(|| line(row, |point| point.gauge(Gauge::MemoryUsed))),
        };
        Self { start_ms, step_ms, nodes: rows.iter().map(describe).collect(), series: lines(&totals) }
    }
}

/// All nodes together in one column. The mesh's peak is at least that of each node, even if no node saw all of them at the time.
fn total(rows: &BTreeMap<NodeId, Vec<Point>>, column: usize, mut peaks: Point) -> Point {
    let points = || rows.values().map(move |row| &row[column]);
    points().for_each(|point| peaks.join(point));
    peaks.with_means_of(&Point::total(points()))
}

fn fullest(rows: &BTreeMap<NodeId, Vec<Point>>) -> Vec<NodeId> {
    let highest = |row: &[Point]| row.iter().filter_map(|point| point.gauge(Gauge::MemoryUsed)).fold(0.0, f32::max);
    let mut nodes: Vec<(NodeId, f32)> = rows.iter().map(|(node, row)| (*node, highest(row))).collect();
    nodes.sort_by(|one, other| other.1.total_cmp(&one.1));
    nodes.into_iter().take(MAX_MEMORY_LINES).map(|(node, _)| node).collect()
}

fn lines(row: &[Point]) -> BTreeMap<String, Line> {
    let mut lines = BTreeMap::new();
    for (rate, name) in Rate::ALL {
        lines.insert(name.to_owned(), line(row, |point| point.mean(rate)));
        lines.insert(format!("{name}_peak"), line(row, |point| point.peak(rate)));
    }
    for (gauge, name) in Gauge::ALL {
        lines.insert(name.to_owned(), line(row, |point| point.gauge(gauge)));
    }
    lines
}

fn line(row: &[Point], value: impl Fn(&Point) -> Option<f32>) -> Line {
    row.iter().map(value).collect()
}
