//! The same loads on a packed and on a spread mesh, with one and with four workers on each node, in the set-up of
//! [`headline`](super::headline).
//!
//! One mesh runs at a time, because all servers share one core. Its rounds alternate with those of Valkey.

use super::contest::case;
use super::cross_range::Bench;
use super::cross_range::workloads::{self, VALUE_BYTES, Workload};
use super::results::{Case, Results};
use super::stage::Stage;

/// The name of this part in results files.
pub(super) const PART: &str = "layouts";

/// Separates the layout from the load in the name of a case.
pub(super) const SEPARATOR: &str = ": ";

/// The name of each layout, and its `placement.spread`.
const LAYOUTS: [(&str, &str); 2] = [("packed", "never"), ("spread", "always")];

const WORKERS: [usize; 2] = [1, 4];

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let bench = Bench::new(stage, results)?;
    let valkey = bench.start_valkey(results)?;
    for workers in WORKERS {
        for (layout, spread) in LAYOUTS {
            let with_case = |workload: Workload| {
                let name = format!("{layout}{SEPARATOR}{}", workload.name);
                let case = case(PART, &name, (workload.pipeline, workload.clients, VALUE_BYTES));
                (workload, Case { workers, ..case })
            };
            let cases = workloads::for_layouts().into_iter().map(with_case);
            let cases: Vec<_> = cases.filter(|(_, case)| stage.wants(&case.title())).collect();
            if cases.is_empty() {
                continue;
            }
            let nodes = bench.lay_out(&[("placement.spread", spread), ("node.workers", &workers.to_string())])?;
            let mesh = bench.start(nodes)?;
            results.met(&mesh);
            bench.measure_all(cases, &[&mesh].into_iter().chain(&valkey).collect::<Vec<_>>(), results)?;
        }
    }
    Ok(())
}
