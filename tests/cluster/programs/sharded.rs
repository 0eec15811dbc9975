//! The programs on the sharded database 0, where their transactions and scripts span ranges and nodes.

use super::process::Program;
use super::{PATIENCE, run};
use crate::pinned;

fn assert_all_work(files: &[&str]) {
    let mesh = pinned::start(pinned::plan(3, 2).without_learning());
    mesh.until_spread(0, PATIENCE);
    for (file, node) in files.iter().zip((0..3).cycle()) {
        let Some(program) = Program::find(file) else { continue };
        run(&program, &mesh, node, 0);
        eprintln!("{file} works");
        assert_eq!(pinned::ask(&mut pinned::connect(&mesh.nodes[node].client, 0), "FLUSHDB"), "OK");
    }
}

#[test]
fn celery_and_rq_run_jobs() {
    assert_all_work(&["python/celery_tasks.py", "python/rq_jobs.py"]);
}

#[test]
#[ignore = "slow: make test-long"]
fn the_other_job_queues_run_jobs() {
    assert_all_work(&[
        "python/arq_jobs.py",
        "python/dramatiq_actors.py",
        "python/huey_tasks.py",
        "javascript/bullmq_jobs.js",
        "ruby/sidekiq_jobs.rb",
    ]);
}

#[test]
#[ignore = "slow: make test-long"]
fn caches_sessions_limiters_locks_and_broadcasts_work() {
    assert_all_work(&[
        "python/django_cache.py",
        "python/flask_limits.py",
        "python/redis_lock.py",
        "javascript/express_sessions.js",
        "javascript/rate_limiter.js",
        "javascript/socket_io.js",
    ]);
}
