//! What is learned from the keys of real programs, and what is not.

use keyval_keymap::{GroupOrigin, Pattern};

use super::{MIB, Mesh, Round, bullmq, invoices, prefix, round, uuid};
use crate::groups::GroupChange;
use crate::groups::family::family_of;

fn rq(job: u64) -> Round {
    let id = uuid(job);
    round(&[
        &format!("rq:queues rq:job:{id} rq:queue:default"),
        "rq:queue:default rq:queue:default:intermediate",
        &format!("rq:worker:9f8e7d6c5b4a39281706f5e4d3c2b1a0 rq:job:{id} rq:wip:default rq:executions:{id}"),
        &format!("rq:job:{id} rq:results:{id} rq:finished:default rq:wip:default rq:execution:{id}:{id}"),
    ])
}

fn sidekiq(job: u64) -> Round {
    let mut transactions = round(&["queues queue:default", "queue:critical queue:default"]);
    if job.is_multiple_of(20) {
        transactions.extend(round(&[
            "stat:processed stat:processed:2026-12-30 stat:failed stat:failed:2026-12-30 web-1:4711:0a1b2c3d4e5f:workers",
            "processes web-1:4711:0a1b2c3d4e5f web-1:4711:0a1b2c3d4e5f-signals",
        ]));
    }
    transactions
}

fn celery(job: u64) -> Round {
    round(&[
        "celery celery\x06\x163 celery\x06\x166 celery\x06\x169",
        "unacked_index unacked",
        &format!("celery-task-meta-{}", uuid(job)),
        "unacked_index unacked",
    ])
}

/// The groups after 15 s of a program, in which at least 95 % of its later transactions run.
fn learned_from(program: impl Fn(u64) -> Round) -> Vec<String> {
    let mut mesh = Mesh::new();
    mesh.run(15, 100, &program);
    (mesh.local, mesh.spanning) = (0, 0);
    mesh.run(5, 100, program);
    assert!(mesh.spanning * 20 <= mesh.local, "{} of {}", mesh.spanning, mesh.local);
    assert!(mesh.removals().is_empty());
    mesh.groups()
}

#[test]
fn a_family_ends_before_the_first_id_and_after_two_parts_at_most() {
    for (key, family) in [
        ("bull:invoices:17:lock", "bull:invoices:*"),
        ("bull:invoices:welcome:lock", "bull:invoices:*"),
        ("bull:q1:wait", "bull:q1:*"),
        ("user:17:name", "user:*"),
        ("queue:default", "queue:*"),
        ("3f2a1b4c5d6e:7:0a1b2c3d4e5f", "3f2a1b4c5d6e:*"),
        ("celery-task-meta-0a1b2c3d-1c2d-4e3f", "celery-task-meta-*"),
        ("celery", "celery"),
        ("unacked_index", "unacked_index"),
        ("schedule", "schedule"),
    ] {
        assert_eq!(family_of(key.as_bytes()).unwrap().to_string(), family);
    }
    assert_eq!(family_of(&[b'x'; 1000]), None);
}

#[test]
fn each_bullmq_queue_gets_a_group_whatever_its_job_ids_are() {
    let two_queues = |job: u64| [invoices(job), bullmq("mail", &format!("welcome-{job}"))].concat();
    assert_eq!(learned_from(two_queues), ["bull:invoices:*", "bull:mail:*"]);
}

#[test]
fn rq_gets_one_group_with_or_without_a_producer() {
    assert_eq!(learned_from(rq), ["rq:*"]);
    assert_eq!(learned_from(|job| rq(job).split_off(1)), ["rq:*"]);
}

#[test]
fn sidekiq_gets_groups_for_its_queues_and_its_processes() {
    assert_eq!(learned_from(sidekiq), ["processes stat:* web-1:*", "queue:* queues"]);
}

#[test]
fn celery_gets_groups_without_its_results() {
    assert_eq!(learned_from(celery), ["celery celery\\x06\\x16*", "unacked unacked_index"]);
}

#[test]
fn a_cache_stays_spread_even_if_it_is_written_in_transactions() {
    let mut mesh = Mesh::new();
    mesh.run(60, 100, |number| round(&[&format!(":1:page-{number} :1:menu"), &format!("cache:{number} cache:7")]));
    assert!(mesh.changes.is_empty());
    mesh.assert_ungrouped("as in a cache");
}

#[test]
fn a_burst_and_a_trickle_group_nothing() {
    let mut mesh = Mesh::new();
    mesh.run(8, 1000, invoices);
    mesh.run(60, 1, invoices);
    assert!(mesh.changes.is_empty());
    mesh.assert_ungrouped("too rare");
}

#[test]
fn a_heartbeat_on_the_same_keys_gets_a_group() {
    let mut mesh = Mesh::new();
    for beat in 0..3 {
        assert!(mesh.changes.is_empty(), "after {beat} beats");
        mesh.run(1, 1, |_| round(&["processes web-1:4711:0a1b2c3d4e5f web-1:4711:0a1b2c3d4e5f-signals"]));
        mesh.idle(4);
    }
    assert_eq!(mesh.groups(), ["processes web-1:*"]);
}

#[test]
fn tagged_keys_are_not_grouped() {
    let mut mesh = Mesh::new();
    mesh.run(30, 10, |number| round(&[&format!("app:{{{number}}}:a app:index")]));
    assert!(mesh.changes.is_empty());
    mesh.assert_ungrouped("hash tag");
}

#[test]
fn a_group_is_extended_by_a_family_that_appears_later() {
    let mut mesh = Mesh::new();
    mesh.run(15, 10, |_| round(&["queues queue:default"]));
    mesh.run(15, 1, |_| round(&["schedule queue:default"]));
    assert_eq!(mesh.groups(), ["queue:* queues schedule"]);
    assert!(mesh.removals().is_empty());
}

#[test]
fn two_groups_that_are_used_together_become_one() {
    let mut mesh = Mesh::new();
    mesh.run(15, 10, celery);
    mesh.run(60, 10, |job| [celery(job), round(&["unacked celery"])].concat());
    assert_eq!(mesh.groups(), ["celery celery\\x06\\x16* unacked unacked_index"]);
    assert_eq!(mesh.removals().len(), 1);
}

#[test]
fn a_large_family_does_not_keep_the_others_from_their_group() {
    let mut mesh = Mesh::new();
    mesh.estimate = |families: &[Pattern]| if families.contains(&prefix("user:")) { 4096 * MIB } else { MIB };
    mesh.run(30, 10, |user| round(&["queues queue:default", "queues queue:low", &format!("queue:low user:{user}")]));
    assert_eq!(mesh.groups(), ["queue:* queues"]);
    mesh.assert_ungrouped("too large: about 4.0 GiB");
}

#[test]
fn operators_and_the_state_of_the_mesh_prevent_learning() {
    let assert_prevents = |reason: &str, prepare: fn(&mut Mesh)| {
        let mut mesh = Mesh::new();
        prepare(&mut mesh);
        mesh.changes.clear();
        mesh.run(30, 10, invoices);
        assert!(mesh.changes.is_empty(), "{reason}");
        mesh.assert_ungrouped(reason);
    };
    assert_prevents("groups.auto", |mesh| mesh.policy.auto = false);
    assert_prevents("groups.max_learned", |mesh| mesh.policy.max_learned = 0);
    assert_prevents("paused", |mesh| mesh.frozen = Some("Writes are paused."));
    assert_prevents("forbidden", |mesh| mesh.table = mesh.table.with_forbidden(vec![prefix("bull:")]));
    assert_prevents("an operator manages", |mesh| {
        let (patterns, origin) = (vec![prefix("bull:invoices:w")], GroupOrigin::Operator);
        mesh.apply(GroupChange::Add { name: "mine".into(), patterns, origin, reason: String::new() });
    });
}
