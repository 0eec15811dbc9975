//! Real programs, at their default settings, on a three-node mesh. The programs are in `tests/programs`, and check their own results.

mod client_cache;
mod client_errors;
mod cluster_clients;
mod failover;
mod learning;
pub mod process;
mod sentinel;
mod sharded;
mod snippets;

use std::time::Duration;

use self::process::Program;
use crate::mesh::Mesh;
use crate::placement::pinned;

const DATABASE: usize = 1;
const PATIENCE: Duration = Duration::from_secs(120);

fn url(address: &str, database: usize) -> String {
    format!("redis://{address}/{database}")
}

fn head(mesh: &Mesh) -> usize {
    pinned::replicas(mesh, 0, DATABASE)[0]
}

/// Runs a program that connects to a node, and to the next one if it needs two.
fn run(program: &Program, mesh: &Mesh, node: usize, database: usize) {
    let [first, second] = [node, (node + 1) % 3].map(|node| url(&mesh.nodes[node].client, database));
    program.start(&[], &[("REDIS_URL", &first), ("SECOND_REDIS_URL", &second)], mesh.folder()).finish();
}

/// Runs a program twice in a pinned database, so that it is once connected to the head and once to another node. The first run creates
/// the database.
fn assert_works(file: &str) {
    let Some(program) = Program::find(file) else { return };
    let mesh = pinned::start(pinned::plan(3, 2).with_fixed_heads());
    run(&program, &mesh, 0, DATABASE);
    assert_eq!(pinned::ask(&mut pinned::connect(&mesh.nodes[0].client, DATABASE), "FLUSHDB"), "OK");
    run(&program, &mesh, head(&mesh).max(1), DATABASE);
}

#[test]
fn celery_runs_tasks() {
    assert_works("python/celery_tasks.py");
}

#[test]
fn redis_py_uses_bloom_filters() {
    assert_works("python/bloom_filters.py");
}

#[test]
fn rq_runs_jobs() {
    assert_works("python/rq_jobs.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn arq_runs_jobs() {
    assert_works("python/arq_jobs.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn dramatiq_processes_messages() {
    assert_works("python/dramatiq_actors.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn huey_runs_tasks() {
    assert_works("python/huey_tasks.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn django_caches_values() {
    assert_works("python/django_cache.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn flask_limiter_limits_requests() {
    assert_works("python/flask_limits.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn the_lock_of_redis_py_excludes_other_threads() {
    assert_works("python/redis_lock.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn redis_py_uses_json_documents() {
    assert_works("python/json_documents.py");
}

#[test]
#[ignore = "slow: make test-long"]
fn node_redis_uses_json_documents() {
    assert_works("javascript/json_documents.js");
}

#[test]
#[ignore = "slow: make test-long"]
fn bullmq_runs_jobs() {
    assert_works("javascript/bullmq_jobs.js");
}

#[test]
#[ignore = "slow: make test-long"]
fn connect_redis_stores_sessions() {
    assert_works("javascript/express_sessions.js");
}

#[test]
#[ignore = "slow: make test-long"]
fn rate_limiter_flexible_limits_requests() {
    assert_works("javascript/rate_limiter.js");
}

#[test]
#[ignore = "slow: make test-long"]
fn socket_io_broadcasts_across_servers() {
    assert_works("javascript/socket_io.js");
}

#[test]
#[ignore = "slow: make test-long"]
fn sidekiq_runs_jobs() {
    assert_works("ruby/sidekiq_jobs.rb");
}
