//! The programs on the sharded database 0, where their transactions and scripts span ranges and nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::process::Program;
use super::{PATIENCE, run};
use crate::mesh::Mesh;
use crate::placement::{pinned, shards};

const PYTHON_QUEUES: [&str; 2] = ["python/celery_tasks.py", "python/rq_jobs.py"];

const OTHER_QUEUES: [&str; 5] = [
    "python/arq_jobs.py",
    "python/dramatiq_actors.py",
    "python/huey_tasks.py",
    "javascript/bullmq_jobs.js",
    "ruby/sidekiq_jobs.rb",
];

const OTHER_PROGRAMS: [&str; 6] = [
    "python/django_cache.py",
    "python/flask_limits.py",
    "python/redis_lock.py",
    "javascript/express_sessions.js",
    "javascript/rate_limiter.js",
    "javascript/socket_io.js",
];

const SEARCH_PROGRAMS: [&str; 6] = [
    "python/search_langgraph.py",
    "python/search_redisvl.py",
    "python/search_langchain.py",
    "python/search_redis_om.py",
    "python/valkey_stores.py",
    "redis-om/search_entities.js",
];

fn run_all(mesh: &Mesh, files: &[&str]) {
    for (file, node) in files.iter().zip((0..3).cycle()) {
        let Some(program) = Program::find(file) else { continue };
        run(&program, mesh, node, 0);
        eprintln!("{file} works");
        assert_eq!(pinned::ask(&mut pinned::connect(&mesh.nodes[node].client, 0), "FLUSHDB"), "OK");
    }
}

fn assert_all_work_spread(files: &[&str]) {
    let mesh = pinned::start(pinned::plan(3, 2).with_spread("always").without_learning());
    mesh.until_settled(0, PATIENCE);
    run_all(&mesh, files);
}

fn packed_mesh() -> Mesh {
    let mesh = pinned::start(pinned::plan(3, 2).with_spread("never").without_learning());
    shards::until_packed(&mesh);
    mesh
}

#[test]
fn celery_and_rq_run_jobs() {
    assert_all_work_spread(&PYTHON_QUEUES);
}

#[test]
#[ignore = "slow: make test-long"]
fn the_other_job_queues_run_jobs() {
    assert_all_work_spread(&OTHER_QUEUES);
}

#[test]
#[ignore = "slow: make test-long"]
fn caches_sessions_limiters_locks_and_broadcasts_work() {
    assert_all_work_spread(&OTHER_PROGRAMS);
}

#[test]
#[ignore = "slow: make test-long"]
fn all_programs_work_on_a_packed_mesh() {
    run_all(&packed_mesh(), &[&PYTHON_QUEUES[..], &OTHER_QUEUES, &OTHER_PROGRAMS].concat());
}

#[test]
#[ignore = "slow: make test-long"]
fn all_programs_work_while_the_mesh_spreads_and_packs() {
    let mesh = packed_mesh();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let operator = scope.spawn(|| {
            let mut cycles = 0;
            while !is_over.load(Ordering::Relaxed) {
                shards::set_spread(&mesh, "always");
                shards::until_settled(&mesh);
                shards::set_spread(&mesh, "never");
                shards::until_packed(&mesh);
                cycles += 1;
            }
            cycles
        });
        let programs = scope.spawn(|| run_all(&mesh, &[&PYTHON_QUEUES[..], &OTHER_QUEUES, &OTHER_PROGRAMS].concat()));
        let outcome = programs.join();
        is_over.store(true, Ordering::Relaxed);
        outcome.expect("the programs work");
        eprintln!("the mesh has spread and packed {} times", operator.join().expect("the mesh changes"));
    });
}

#[test]
#[ignore = "slow: make test-long"]
fn search_programs_work_on_a_packed_and_on_a_spread_mesh() {
    run_all(&packed_mesh(), &SEARCH_PROGRAMS);
    assert_all_work_spread(&SEARCH_PROGRAMS);
}
