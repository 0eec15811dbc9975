//! Job queues on the default URL get their key groups with nothing configured. The programs have the roles that [`failover`](super::failover)
//! describes. With `--nocapture` the tests print their figures.

use std::time::{Duration, Instant};

use super::PATIENCE;
use super::process::{Process, Program, complete_lines};
use crate::commands::cross_range::loads::{counter, counter_where};
use crate::mesh::{Mesh, Plan, until, until_every};
use crate::placement::groups::{are_settled, list};
use crate::placement::pinned;

const TIME_TO_LEARN: Duration = Duration::from_secs(30);
const MEASURED: Duration = Duration::from_secs(15);
const MIN_SHARE_IN_ONE_RANGE: f64 = 0.95;

/// The producer adds ten jobs at a time, unless the worker is more than the backlog behind.
const STEP: Duration = Duration::from_millis(100);
const JOBS_PER_STEP: usize = 10;
const BACKLOG: usize = 50;

/// What the four workers log when a command fails.
const ERROR_MARKS: [&str; 6] = ["TRYAGAIN", "UNCERTAIN", "Traceback", "ReplyError", "ResponseError", "CommandError"];

#[test]
#[ignore = "slow: make test-long"]
fn bullmq_gets_its_groups() {
    assert_gets_groups("javascript/bullmq_failover.js");
}

#[test]
#[ignore = "slow: make test-long"]
fn sidekiq_gets_its_groups() {
    assert_gets_groups("ruby/sidekiq_roles.rb");
}

#[test]
#[ignore = "slow: make test-long"]
fn celery_gets_its_groups() {
    assert_gets_groups("python/celery_failover.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn rq_gets_its_groups() {
    assert_gets_groups("python/rq_failover.py");
}

fn assert_gets_groups(file: &str) {
    let Some(program) = Program::find(file) else { return };
    let mesh = pinned::start(Plan::of(3, 2).with_spread("always").hasty().with("KEYVAL__ARCHIVE__MODE", "behind"));
    mesh.until_settled(0, PATIENCE);
    let mut load = Load::start(&program, &mesh);
    load.run_until("the worker has started", PATIENCE, || !done(&mesh).is_empty());

    let began = Instant::now();
    let learned = load.run_until("a group appears", TIME_TO_LEARN, || list(&mesh, 0).is_some_and(|it| !it.is_empty()));
    load.run_until("the groups are settled", PATIENCE, || {
        began.elapsed() >= TIME_TO_LEARN && list(&mesh, 0).is_some_and(|groups| are_settled(&groups))
    });

    let (before, began) = (Counts::of(&mesh), Instant::now());
    load.run_until("the measurement ends", PATIENCE, || began.elapsed() >= MEASURED);
    let after = Counts::of(&mesh);
    let (all, cross_range) = (after.all - before.all, after.cross_range - before.cross_range);
    let (share, report) = (1.0 - cross_range / all, mesh.ctl(0, &["group", "list"]).unwrap_or_default());
    eprintln!(
        "{file}: first group after {learned:.1?}; {} jobs; of {all} transactions and scripts {:.1} % ran in one range\n{report:#}",
        load.sent,
        100.0 * share
    );
    load.assert_each_job_ran_once();
    assert!(all > 0.0 && share >= MIN_SHARE_IN_ONE_RANGE, "{cross_range} of {all} crossed ranges");
}

struct Counts {
    /// Transactions and scripts.
    all: f64,
    /// Includes blocking pops and multi-key commands, so the share in one range is a lower bound.
    cross_range: f64,
}

impl Counts {
    fn of(mesh: &Mesh) -> Self {
        let is_atomic =
            |sample: &str| ["\"exec\"", "\"eval", "\"fcall"].iter().any(|it| sample.to_lowercase().contains(it));
        Self {
            all: counter_where(mesh, "keyval_command_calls_total", is_atomic),
            cross_range: counter(mesh, "keyval_cross_range_transactions_total"),
        }
    }
}

fn done(mesh: &Mesh) -> Vec<String> {
    complete_lines(&mesh.folder().join("done"))
}

/// A producer and a worker on different nodes.
struct Load<'a> {
    mesh: &'a Mesh,
    producer: Process,
    worker: Process,
    sent: usize,
}

impl<'a> Load<'a> {
    fn start(program: &Program, mesh: &'a Mesh) -> Self {
        let [producer, worker] = [("enqueue", 1), ("work", 2)].map(|(role, node)| {
            program.start(&[role], &[("REDIS_URL", &format!("redis://{}", mesh.nodes[node].client))], mesh.folder())
        });
        Self { mesh, producer, worker, sent: 0 }
    }

    /// Keeps the load going until the condition holds, and returns how long that took.
    fn run_until(&mut self, what: &str, limit: Duration, mut condition: impl FnMut() -> bool) -> Duration {
        until_every(STEP, what, limit, || {
            assert_eq!(self.worker.exit_status(), None, "the worker has exited");
            let end = (self.sent + JOBS_PER_STEP).min(done(self.mesh).len() + BACKLOG);
            while self.sent < end {
                self.producer.send_line(&self.sent.to_string());
                self.sent += 1;
            }
            condition()
        })
    }

    fn assert_each_job_ran_once(self) {
        let Self { mesh, producer, worker, sent } = self;
        assert_eq!(producer.finish().len(), sent, "every enqueue is acknowledged");
        until("the worker has emptied the queue", PATIENCE, || done(mesh).len() >= sent);
        let mut jobs: Vec<usize> = done(mesh).iter().map(|job| job.parse().expect("a job's number")).collect();
        jobs.sort_unstable();
        assert!(jobs.iter().copied().eq(0..sent), "a job is lost or repeated: {jobs:?}");
        let log = [worker.output(), worker.errors()].concat();
        assert_eq!(log.iter().find(|line| ERROR_MARKS.iter().any(|mark| line.contains(mark))), None);
    }
}
