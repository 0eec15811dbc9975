//! The file in which `keyval-lab sim run --tally` accumulates the results of several runs.
//!
//! Totals are meaningful only for one commit and one set of options, with each seed counted once. So `make sim-night` names the
//! file after the commit, and a run with other options or overlapping seeds is refused. A run is recorded when it starts, so one
//! that never finishes (a failed assertion aborts a release build) stays listed as unfinished.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use keyval_os::files;
use serde::{Deserialize, Serialize};

use super::run::{Total, print_counts};

/// All runs so far.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Tally {
    /// The options that all runs share.
    options: String,
    runs: Vec<Run>,
    /// The totals over all runs.
    together: Counts,
}

/// One run.
#[derive(Debug, Serialize, Deserialize)]
struct Run {
    /// The first seed, and the one after the last.
    seeds: (u64, u64),
    /// The digest of all events, or `None` until the run has finished.
    digest: Option<String>,
    /// The first broken rule.
    violation: Option<String>,
}

/// Totals over simulation runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Counts {
    /// The number of seeds run.
    pub seeds: u64,
    /// The simulated time.
    pub simulated: Duration,
    /// The number of simulator events.
    pub events: u64,
    /// The numbers of answered and unanswered client operations.
    pub operations: (u64, u64),
    /// Key histories that had too many concurrent operations to check.
    pub unfinished: u64,
    /// The number of injected faults by kind, and of checks under names that begin with `pipeline_` or `group_`.
    pub faults: BTreeMap<String, u64>,
}

impl Counts {
    /// Adds `other` to these totals.
    pub fn add(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.simulated += other.simulated;
        self.events += other.events;
        self.operations.0 += other.operations.0;
        self.operations.1 += other.operations.1;
        self.unfinished += other.unfinished;
        for (kind, count) in &other.faults {
            *self.faults.entry(kind.clone()).or_default() += count;
        }
    }
}

impl Tally {
    /// Loads or creates the file, and records in it that a run of these seeds has started.
    ///
    /// # Errors
    /// When the file cannot be read or written, has other options, or already contains one of the seeds.
    pub fn open(path: &Path, options: &str, seeds: (u64, u64)) -> Result<Self, String> {
        let mut tally: Self = match fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| error.to_string())?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Self { options: options.into(), ..Self::default() }
            }
            Err(error) => return Err(error.to_string()),
        };
        if tally.options != options {
            return Err(format!("its runs used different options: {}", tally.options));
        }
        match tally.runs.iter().find(|run| run.seeds.0 < seeds.1 && seeds.0 < run.seeds.1) {
            Some(run) => Err(format!("it already contains seeds {}..{}", run.seeds.0, run.seeds.1)),
            None => {
                tally.runs.push(Run { seeds, digest: None, violation: None });
                tally.save(path).map_err(|error| error.to_string())?;
                Ok(tally)
            }
        }
    }

    /// Records the results of the run that [`Tally::open`] started.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn add(&mut self, path: &Path, total: &Total) -> io::Result<()> {
        let violation = total.broken.as_ref().and_then(|outcome| outcome.violation.as_ref());
        let run = self.runs.last_mut().expect("open() recorded the run");
        // A broken rule ends a run before its last seed.
        run.seeds.1 = run.seeds.0 + total.counts.seeds;
        (run.digest, run.violation) = (Some(total.digest()), violation.map(ToString::to_string));
        self.together.add(&total.counts);
        self.save(path)
    }

    /// Replaces the file.
    fn save(&self, path: &Path) -> io::Result<()> {
        files::replace(path, &serde_json::to_vec_pretty(self)?, files::USUAL)
    }

    /// Prints the totals of all runs.
    pub fn print(&self, out: &mut impl Write) -> io::Result<()> {
        let broken = self.runs.iter().filter(|run| run.violation.is_some()).count();
        let cut_short = self.runs.iter().filter(|run| run.digest.is_none()).count();
        writeln!(out, "all {} runs together: {broken} broke a rule, {cut_short} did not finish", self.runs.len())?;
        print_counts(&self.together, out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn total(seeds: u64) -> Total {
        let faults = [("kill".to_string(), seeds * 3)].into();
        Total { counts: Counts { seeds, faults, ..Counts::default() }, ..Total::default() }
    }

    #[test]
    fn runs_add_up_and_no_seed_counts_twice() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("tally.json");
        Tally::open(&path, "usual", (1, 11)).unwrap().add(&path, &total(10)).unwrap();
        Tally::open(&path, "usual", (11, 31)).unwrap().add(&path, &total(20)).unwrap();
        assert!(Tally::open(&path, "usual", (30, 40)).unwrap_err().contains("11..31"));
        assert!(Tally::open(&path, "fewer nodes", (31, 40)).unwrap_err().contains("different options"));
        let tally = Tally::open(&path, "usual", (31, 40)).unwrap();
        assert_eq!(tally.together, Counts { seeds: 30, faults: [("kill".into(), 90)].into(), ..Counts::default() });
        let mut result = Vec::new();
        tally.print(&mut result).unwrap();
        assert!(
            String::from_utf8(result)
                .unwrap()
                .starts_with("all 3 runs together: 0 broke a rule, 1 did not finish\n30 seeds")
        );
    }
}
