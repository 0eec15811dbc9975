//! A policy and a limit for each database and key group let a cache and a queue share a mesh.

use std::process::Command;

use super::{
    MAX, PATIENCE, POLL, assert_replicas_agree, call, count_existing, integer, plan, set, start, until_usage,
    values_in, write_until_refused, write_values,
};
use crate::client::{Client, Reply};
use crate::commands::cross_range::connect;
use crate::commands::cross_range::loads::{texts, write_all};
use crate::mesh::{Mesh, binary, until_every};
use crate::placement::{groups, pinned};

/// The prefix of the jobs' bodies. Their numbers are in the list `mail:waiting`.
const JOB: &str = "mail:job:";

/// The queue's limit, as a percentage of `memory.max`.
const QUEUE_LIMIT: usize = 60;

/// Sends the arguments behind `MESH`.
#[track_caller]
fn order(mesh: &Mesh, line: &str) {
    let reply = call(&mut connect(mesh, 0), &format!("MESH {line}"));
    assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
}

fn add_mail_group(mesh: &Mesh) {
    order(mesh, "GROUP ADD mail PREFIX mail:");
    until_every(POLL, "the group is settled", PATIENCE, || {
        groups::list(mesh, 0).is_some_and(|list| groups::are_settled(&list))
    });
}

/// A queue beside a cache in database 0.
struct Queue {
    database: usize,
    /// As `MESH MEMORY SET` takes it.
    scope: &'static str,
    /// A word by which an error names the scope.
    name: &'static str,
    /// The nodes' `memory.max`.
    max: usize,
}

impl Queue {
    fn connect(&self, mesh: &Mesh) -> Client {
        pinned::connect(&mesh.nodes[1].client, self.database)
    }

    /// Enough jobs for three quarters of the limit.
    fn backlog(&self) -> usize {
        values_in(QUEUE_LIMIT * 3 / 4, self.max)
    }

    /// Writes more than three nodes with two copies have room for.
    fn flood_cache(&self, mesh: &Mesh, prefix: &str) {
        write_values(&mut connect(mesh, 0), prefix, 0..values_in(160, self.max), "");
    }

    /// The first jobs are older than all of the cache, and the others arrive when the nodes are full.
    fn enqueue_beside_full_cache(&self, mesh: &Mesh) {
        let (client, early) = (&mut self.connect(mesh), self.backlog() / 4);
        let enqueue = |job: usize| format!("{};RPUSH mail:waiting {job}", set(JOB, job, ""));
        write_all(client, (0..early).map(enqueue));
        self.flood_cache(mesh, "cache:");
        write_all(client, (early..self.backlog()).map(enqueue));
        until_usage(mesh, &[0, 1, 2], self.max, 75..110);
    }

    /// Adds jobs until they are refused, floods the cache while the queue is at its limit, and deletes those jobs again.
    fn assert_limit_refuses_only_the_queue(&self, mesh: &Mesh, cache_prefix: &str) {
        let (client, limit) = (&mut self.connect(mesh), values_in(QUEUE_LIMIT, self.max));
        let (jobs, error) = write_until_refused(client, self.backlog()..2 * limit, |job| set(JOB, job, ""));
        assert!((limit * 85 / 100..limit * 120 / 100).contains(&jobs), "{jobs} jobs, with room for {limit}: {error}");
        assert!(error.to_lowercase().contains(self.name) && error.contains("node-"), "{error}");

        self.flood_cache(mesh, cache_prefix);
        assert_eq!(count_existing(client, JOB, 0..jobs), jobs, "jobs were evicted");
        let waiting = texts(&call(client, "LRANGE mail:waiting 0 -1"));
        assert_eq!(waiting, (0..self.backlog()).map(|job| job.to_string()).collect::<Vec<_>>());

        write_all(client, (self.backlog()..jobs).map(|job| format!("DEL {JOB}{job}")));
        until_every(POLL, "the queue has room again", PATIENCE, || call(client, "SET mail:probe 1").text().is_some());
    }

    fn assert_safe_beside_cache(&self, mesh: &mut Mesh) {
        let limit = self.max * QUEUE_LIMIT / 100;
        order(mesh, &format!("MEMORY SET {} POLICY noeviction LIMIT {limit}", self.scope));
        self.enqueue_beside_full_cache(mesh);
        self.assert_limit_refuses_only_the_queue(mesh, "before:");

        mesh.kill_all();
        mesh.start_again();
        self.assert_limit_refuses_only_the_queue(mesh, "after:");
        assert_replicas_agree(mesh);
    }
}

fn start_with_archives(max: usize, policy: &str) -> Mesh {
    start(plan(3, 2, max, policy).with("KEYVAL__ARCHIVE__MODE", "through"))
}

fn assert_queue_is_safe_in_a_database(max: usize) {
    let mut mesh = start_with_archives(max, "allkeys-lru");
    Queue { database: 1, scope: "DATABASE 1", name: "database", max }.assert_safe_beside_cache(&mut mesh);
}

/// The mesh's own policy evicts nothing, so the cache depends on its rule too.
fn assert_queue_is_safe_in_a_group(max: usize) {
    let mut mesh = start_with_archives(max, "noeviction");
    add_mail_group(&mesh);
    order(&mesh, "MEMORY SET DATABASE 0 POLICY allkeys-lru");
    Queue { database: 0, scope: "GROUP mail", name: "mail", max }.assert_safe_beside_cache(&mut mesh);
}

#[test]
fn a_queue_in_a_database_is_safe_beside_a_full_cache_across_a_restart() {
    assert_queue_is_safe_in_a_database(MAX);
}

#[test]
fn a_queue_in_a_group_is_safe_beside_a_full_cache_across_a_restart() {
    assert_queue_is_safe_in_a_group(MAX);
}

#[test]
#[ignore = "alone: make test-long"]
fn a_large_queue_is_safe_beside_a_full_cache_across_a_restart() {
    assert_queue_is_safe_in_a_database(32 << 20);
    assert_queue_is_safe_in_a_group(32 << 20);
}

/// Runs `keyval ctl memory`, which must succeed, and returns its output.
#[track_caller]
fn ctl_memory(mesh: &Mesh, line: &str) -> String {
    let mut command = Command::new(binary());
    let output = command.args(["ctl", "--at", &mesh.nodes[0].client, "memory"]).args(line.split(' ')).output();
    let output = output.expect("ctl starts");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn a_cache_at_its_limit_evicts_only_its_own_keys() {
    const LIMIT: usize = 2 << 20;
    let mesh = start(plan(2, 2, 8 * LIMIT, "allkeys-lru"));
    add_mail_group(&mesh);
    ctl_memory(&mesh, "set --database 0 --limit 2MiB");
    ctl_memory(&mesh, "set --group mail --policy allkeys-lfu");
    let rules = ctl_memory(&mesh, "list");
    assert!(rules.contains("mail") && rules.contains("allkeys-lfu"), "{rules}");

    // The other scopes have the older keys, may be evicted, and each exceed the limit of database 0.
    let (cache, other) = (&mut connect(&mesh, 0), &mut pinned::connect(&mesh.nodes[1].client, 1));
    let (kept, written) = (values_in(120, LIMIT), values_in(200, LIMIT));
    write_values(other, "other:", 0..kept, "");
    write_values(cache, JOB, 0..kept, "");
    write_values(cache, "cache:", 0..written, "");
    until_every(POLL, "the cache is at its limit", PATIENCE, || {
        (values_in(60, LIMIT)..values_in(105, LIMIT)).contains(&count_existing(cache, "cache:", 0..written))
    });
    assert_eq!((integer(other, "DBSIZE"), count_existing(cache, JOB, 0..kept)), (kept, kept));

    ctl_memory(&mesh, "unset --database 0");
    until_every(POLL, "the cache grows past its former limit", PATIENCE, || {
        write_values(cache, "cache:", 0..written, "");
        count_existing(cache, "cache:", 0..written) == written
    });
}
