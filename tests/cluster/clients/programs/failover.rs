//! Job queues lose no acknowledged job when the head of their database is killed, or most nodes stall. `KEYVAL_ROUNDS` repeats each test.
//!
//! Each queue's program has three roles, chosen by its argument:
//!
//! - `work` runs a worker, which appends the number of each finished job to the file `done`.
//! - `enqueue` reads job numbers from its input, and prints each one whose enqueue was acknowledged.
//! - `held` prints the jobs that the queue keeps for recovery. Jobs that merely wait are not among them, so the worker must go on.

use std::collections::BTreeSet;
use std::time::Duration;

use super::process::{Process, Program, complete_lines};
use super::{DATABASE, PATIENCE, head, url};
use crate::mesh::{Mesh, Plan, until, until_every};
use crate::placement::pinned;

const JOBS: usize = 1000;
/// The producer stays at most this far ahead of the worker, so that both are busy when the head dies.
const BACKLOG: usize = 200;
const KILL_AFTER: usize = 300;
const STALL_AFTER: usize = 100;
/// A failover may fail a few enqueues and interrupt a few jobs, but no more.
const MAX_DISTURBED: usize = 10;

#[test]
#[ignore = "slow: make test-long"]
fn celery_loses_no_job_when_the_head_is_killed() {
    assert_no_job_is_lost("python/celery_failover.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn rq_loses_no_job_when_the_head_is_killed() {
    assert_no_job_is_lost("python/rq_failover.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn bullmq_loses_no_job_when_the_head_is_killed() {
    assert_no_job_is_lost("javascript/bullmq_failover.js");
}

#[test]
#[ignore = "slow: make test-long"]
fn celery_outwaits_stalls() {
    assert_outwaits_stalls("python/celery_failover.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn rq_outwaits_stalls() {
    assert_outwaits_stalls("python/rq_failover.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn bullmq_outwaits_stalls() {
    assert_outwaits_stalls("javascript/bullmq_failover.js");
}

/// The two other nodes stall. A short stall disturbs nothing. A long one closes the connections, as a restart of Valkey does.
fn assert_outwaits_stalls(file: &str) {
    let Some(program) = Program::find(file) else { return };
    for round in 0..crate::rounds(2) {
        let mesh = Mesh::of(Plan::of(3, 2).with_fixed_heads().with("KEYVAL__ARCHIVE__MODE", "behind"));
        mesh.until_settled(0, PATIENCE);
        assert_eq!(pinned::ask(&mut pinned::connect(&mesh.nodes[0].client, DATABASE), "DEL absent"), "0");
        let node = [head(&mesh), mesh.others(head(&mesh))[1]][round % 2];
        let mut queue = Queue::start(&program, &mesh, node);
        let stall = |seconds| {
            mesh.others(node).into_iter().for_each(|other| mesh.pause(other));
            std::thread::sleep(Duration::from_secs(seconds)); // deliberate delay: the length of the fault
            mesh.others(node).into_iter().for_each(|other| mesh.resume(other));
        };

        queue.work_until(STALL_AFTER);
        // A producer's socket timeout may be shorter than the stall, as it would be with Valkey.
        let complaints = |queue: &Queue<'_>| {
            let mut errors = queue.producer.as_ref().unwrap().errors();
            errors.retain(|error| !error.ends_with("network:TimeoutError"));
            (queue.worker.errors(), errors)
        };
        let before = complaints(&queue);
        stall(8);
        let sent = queue.sent;
        queue.work_until(sent + STALL_AFTER);
        // RQ's enqueue takes two round trips, so a job whose first one has timed out was never sent.
        let timed_out = queue.producer.as_ref().unwrap().errors();
        let is_lost = |job: &usize| {
            !queue.done().contains(&job.to_string())
                && !timed_out.iter().any(|it| it.starts_with(&format!("job {job}:")))
        };
        assert_eq!((0..sent).find(is_lost), None, "{timed_out:?}");
        assert_eq!((queue.restarts, complaints(&queue)), (0, before));

        eprintln!("timed out: {timed_out:?}");

        stall(20);
        queue.work_until(JOBS - 2 * MAX_DISTURBED);
        queue.assert_nothing_is_lost();
    }
}

fn assert_no_job_is_lost(file: &str) {
    let Some(program) = Program::find(file) else { return };
    for round in 0..crate::rounds(2) {
        let plan = Plan::of(3, 2).with_spread("always").hasty().with_fixed_heads();
        let mesh = pinned::start(plan.with("KEYVAL__ARCHIVE__MODE", "behind"));
        mesh.until_settled(0, PATIENCE);
        assert_eq!(pinned::ask(&mut pinned::connect(&mesh.nodes[0].client, DATABASE), "DEL absent"), "0");
        // The rounds alternate between the database's other replica and the node that has none.
        let mut queue = Queue::start(&program, &mesh, mesh.others(head(&mesh))[round % 2]);

        queue.work_until(KILL_AFTER);
        assert_ne!(head(&mesh), queue.node, "the head has moved to the clients' node");
        mesh.kill(head(&mesh));
        queue.work_until(JOBS - 2 * MAX_DISTURBED);
        queue.assert_nothing_is_lost();
    }
}

/// A producer and a worker, both connected to one node.
struct Queue<'a> {
    program: &'a Program,
    mesh: &'a Mesh,
    node: usize,
    producer: Option<Process>,
    worker: Process,
    sent: usize,
    restarts: usize,
}

impl<'a> Queue<'a> {
    fn start(program: &'a Program, mesh: &'a Mesh, node: usize) -> Self {
        let [producer, worker] = ["enqueue", "work"].map(|role| start_role(program, mesh, node, role));
        Self { program, mesh, node, producer: Some(producer), worker, sent: 0, restarts: 0 }
    }

    fn done(&self) -> BTreeSet<String> {
        complete_lines(&self.mesh.folder().join("done")).into_iter().collect()
    }

    /// Waits for so many finished jobs. The deadline is for progress, because RQ forks for each job and is slow on a busy machine.
    fn work_until(&mut self, jobs: usize) {
        for count in self.advance()..jobs {
            until("another job is done", PATIENCE, || self.advance() > count);
        }
    }

    /// Refills the backlog, and returns the number of finished jobs.
    fn advance(&mut self) -> usize {
        self.supervise();
        let done = self.done().len();
        while self.sent < JOBS.min(done + BACKLOG) {
            self.producer.as_mut().expect("a producer").send_line(&self.sent.to_string());
            self.sent += 1;
        }
        done
    }

    /// Restarts a worker that has exited, as a process supervisor would. RQ's worker exits on any error reply.
    fn supervise(&mut self) {
        if self.worker.exit_status().is_some() {
            self.restarts += 1;
            assert!(self.restarts <= 2, "the worker keeps exiting");
            self.worker.print_last_lines();
            self.worker = start_role(self.program, self.mesh, self.node, "work");
        }
    }

    fn assert_nothing_is_lost(mut self) {
        let acknowledged: BTreeSet<String> = self.producer.take().expect("a producer").finish().into_iter().collect();
        assert!(acknowledged.len() + MAX_DISTURBED >= JOBS, "only {} enqueues succeeded", acknowledged.len());
        until("the worker has emptied the queue", PATIENCE, || {
            self.supervise();
            acknowledged.difference(&self.done()).count() <= MAX_DISTURBED
        });
        until_every(Duration::from_secs(1), "every acknowledged job is done or held", Duration::from_secs(30), || {
            self.supervise();
            let held = start_role(self.program, self.mesh, self.node, "held").finish();
            let unfinished = &acknowledged - &self.done();
            let (count, restarts) = (acknowledged.len(), self.restarts);
            eprintln!("{count} acknowledged, unfinished {unfinished:?}, held {held:?}, {restarts} worker restarts");
            unfinished.iter().all(|job| held.contains(job))
        });
    }
}

fn start_role(program: &Program, mesh: &Mesh, node: usize, role: &str) -> Process {
    program.start(&[role], &[("REDIS_URL", &url(&mesh.nodes[node].client, DATABASE))], mesh.folder())
}
