//! The same loads on a mesh with the default settings, and on packed and spread meshes with a fixed
//! number of workers, in the set-up of [`headline`](super::headline).
//!
//! One mesh runs at a time, because all servers share one core. Its rounds alternate with those of Valkey.

use super::contest::case;
use super::cross_range::Bench;
use super::cross_range::workloads::{self, VALUE_BYTES, Workload};
use super::results::{Case, Results};
use super::servers::Peer;
use super::stage::Stage;

/// The name of this part in results files.
pub(super) const PART: &str = "layouts";

/// Separates the layout from the load in the name of a case.
pub(super) const SEPARATOR: &str = ": ";

/// The name of the mesh with the default settings. Its writes are also compared with `WAIT 1`.
pub(super) const DEFAULT: &str = "default";

/// Restores the defaults that other benchmarks override.
const DEFAULT_SETTINGS: [(&str, &str); 3] =
    [("placement.spread", "auto"), ("node.workers", "auto"), ("groups.auto", "true")];

/// The name, `placement.spread` and `node.workers` of the other meshes.
const FIXED_LAYOUTS: [(&str, &str, usize); 3] =
    [("spread", "always", 1), ("packed", "never", 4), ("spread", "always", 4)];

struct Layout<'a> {
    name: &'a str,
    workers: usize,
    settings: &'a [(&'a str, &'a str)],
}

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let bench = Bench::new(stage, results)?;
    let valkey = bench.start_valkey(results)?;
    let workers = results.cores.server.len().saturating_sub(1).max(1);
    Layout { name: DEFAULT, workers, settings: &DEFAULT_SETTINGS }.measure(stage, &bench, valkey.as_ref(), results)?;
    for (name, spread, workers) in FIXED_LAYOUTS {
        let settings = &[("placement.spread", spread), ("node.workers", &workers.to_string())];
        Layout { name, workers, settings }.measure(stage, &bench, valkey.as_ref(), results)?;
    }
    Ok(())
}

impl Layout<'_> {
    fn measure(
        &self,
        stage: &Stage,
        bench: &Bench<'_>,
        valkey: Option<&Peer>,
        results: &mut Results,
    ) -> Result<(), String> {
        let mut workloads = workloads::for_layouts();
        workloads.retain(|workload| stage.wants(&self.case(workload).title()));
        if workloads.is_empty() {
            return Ok(());
        }
        let mesh = bench.start(bench.lay_out(self.settings)?)?;
        results.met(&mesh);
        let peers: Vec<&Peer> = [&mesh].into_iter().chain(valkey).collect();
        for workload in workloads {
            let waiting = valkey.filter(|_| self.name == DEFAULT && !workload.is_read_only());
            results.cases.push(bench.measure(&workload, self.case(&workload), &peers, waiting)?);
        }
        Ok(())
    }

    fn case(&self, workload: &Workload) -> Case {
        let name = format!("{}{SEPARATOR}{}", self.name, workload.name);
        Case { workers: self.workers, ..case(PART, &name, (workload.pipeline, workload.clients, VALUE_BYTES)) }
    }
}
