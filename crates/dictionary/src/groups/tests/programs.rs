//! What is learned from the keys of real programs, and what is not.

use keyval_keymap::GroupOrigin;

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
    mesh.assert_serves(100, program);
    assert!(mesh.removals().is_empty());
    mesh.groups()
}

#[test]
fn a_family_ends_before_the_first_id_and_a_key_without_one_stands_for_itself() {
    for (key, family) in [
        ("bull:invoices:17:lock", "bull:invoices:*"),
        ("app:prod:mail:job:17", "app:prod:mail:job:*"),
        ("app:job-17", "app:job-*"),
        ("bull:queue-1:wait", "bull:queue-1:wait"),
        ("user:17:name", "user:*"),
        ("queue:default", "queue:default"),
        ("3f2a1b4c5d6e:7:0a1b2c3d4e5f", "3f2a1b4c5d6e:*"),
        ("celery-task-meta-0a1b2c3d-1c2d-4e3f", "celery-task-meta-*"),
        ("celery", "celery"),
        ("unacked_index", "unacked_index"),
        ("schedule", "schedule"),
    ] {
        assert_eq!(family_of(key.as_bytes()).unwrap().to_string(), family);
    }
    assert_eq!(family_of(&[b'x'; 1000]), None);
    assert_eq!(family_of(&[&b"page:"[..], &[b'x'; 1000]].concat()), Some(prefix("page:")));
}

#[test]
fn each_bullmq_queue_gets_a_group_whatever_its_job_ids_are() {
    let two_queues = |job: u64| [invoices(job), bullmq("mail", &format!("welcome{job}"))].concat();
    assert_eq!(learned_from(two_queues), ["bull:invoices:*", "bull:mail:*"]);
    assert_eq!(learned_from(|job| bullmq("mail", &format!("welcome-{job}"))).len(), 1);
}

#[test]
fn rq_gets_its_groups_with_or_without_a_producer() {
    let group = |queues: &str| {
        format!(
            "rq:execution:* rq:executions:* rq:finished:default rq:job:* rq:queue:default \
             rq:queue:default:intermediate {queues}rq:results:* rq:wip:default rq:worker:*"
        )
    };
    assert_eq!(learned_from(rq), [group("rq:queues ")]);
    let without_producer = learned_from(|job| rq(job).split_off(1));
    let queue = "rq:queue:default rq:queue:default:intermediate";
    assert_eq!(without_producer, [group("").replace(&format!("{queue} "), ""), queue.into()]);
}

#[test]
fn sidekiq_gets_groups_for_its_queues_and_its_processes() {
    assert_eq!(
        learned_from(sidekiq),
        [
            "processes stat:failed stat:failed:* stat:processed stat:processed:* web-1:*",
            "queue:critical queue:default queues"
        ]
    );
}

#[test]
fn celery_gets_groups_without_its_results() {
    assert_eq!(learned_from(celery), ["celery celery\\x06\\x16*", "unacked unacked_index"]);
}

#[test]
fn a_bulk_load_in_transactions_stays_spread() {
    let mut mesh = Mesh::new();
    mesh.run(60, 100, |number| round(&[&format!("cache:{number} cache:{}", number + 1)]));
    assert!(mesh.changes.is_empty());
    mesh.assert_ungrouped("as in a cache");
}

#[test]
fn a_burst_groups_nothing() {
    let mut mesh = Mesh::new();
    mesh.run(8, 1000, invoices);
    mesh.idle(5);
    mesh.assert_ungrouped("too rare");
    mesh.idle(20);
    assert!(mesh.changes.is_empty());
}

#[test]
fn a_trickle_does_not_pay_for_many_keys() {
    let mut mesh = Mesh::new();
    mesh.store("bull:invoices:1", 10_000, 10 * MIB);
    mesh.run(60, 1, invoices);
    assert!(mesh.changes.is_empty());
    mesh.assert_ungrouped("3.0 transactions a second do not pay for gathering about 10000 keys (10.0 MiB)");
    mesh.run(20, 10, invoices);
    assert_eq!(mesh.groups(), ["bull:invoices:*"]);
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
    assert_eq!(mesh.groups(), ["queue:default queues schedule"]);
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
    mesh.store("user:1", 1000, 4096 * MIB);
    mesh.run(30, 10, |user| round(&["queues queue:default", "queues queue:low", &format!("queue:low user:{user}")]));
    assert_eq!(mesh.groups(), ["queue:default queue:low queues"]);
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
