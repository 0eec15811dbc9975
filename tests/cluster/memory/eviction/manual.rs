//! The example in docs/memory.md protects a queue, whatever the mesh has learned about it and whether or not its keys have hash tags.

use std::process::Command;

use super::{MAX, PATIENCE, POLL, assert_replicas_agree, count_existing, plan, start, values_in, write_values};
use crate::client::Client;
use crate::commands::cross_range::{connect, expect};
use crate::mesh::{Mesh, binary, until_every};
use crate::placement::groups;

const MANUAL: &str = include_str!("../../../../docs/memory.md");

/// The mesh learns a group for each of these queues.
const LEARNED_QUEUES: [&str; 2] = ["bull:mail:", "bull:video:"];
const TAGGED_QUEUE: &str = "bull:{reports}:";

/// Runs the commands of the example, each of which must succeed.
fn run_example(mesh: &Mesh) {
    let example = MANUAL.split("```").find(|block| block.starts_with("sh\n") && block.contains("group add jobs bull:"));
    for line in example.expect("the manual has the example").lines().skip(1) {
        let arguments = line.strip_prefix("keyval ctl ").expect("a command of ctl").split_whitespace();
        let mut command = Command::new(binary());
        command.args(["ctl", "--at", &mesh.nodes[0].client]).args(arguments.take_while(|it| !["&&", "#"].contains(it)));
        let output = command.output().expect("ctl starts");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Passes a job through a queue, in transactions from which the mesh learns.
fn run_job(client: &mut Client, queue: &str, job: usize) {
    let enqueue = format!("MULTI;HSET {queue}{job} state new;LPUSH {queue}waiting {job};EXEC");
    let finish = format!("MULTI;RPOP {queue}waiting;DEL {queue}{job};EXEC");
    expect(client, &[(&enqueue, "[1 1]"), (&finish, &format!("[{job} 1]"))]);
}

#[test]
fn the_example_protects_learned_and_tagged_queues_from_a_full_cache() {
    let mesh = start(plan(3, 2, MAX, "noeviction").with_spread("always").with("KEYVAL__GROUPS__AUTO", "true"));
    let client = &mut connect(&mesh, 1);
    let mut last_job = 0;
    let mut run_jobs = |client: &mut Client| {
        for _ in 0..5 {
            last_job += 1;
            LEARNED_QUEUES.iter().for_each(|queue| run_job(client, queue, last_job));
        }
    };
    until_every(POLL, "each queue has a learned group", PATIENCE, || {
        run_jobs(client);
        groups::list(&mesh, 0).is_some_and(|list| list.len() == LEARNED_QUEUES.len())
    });
    let backlog = values_in(10, MAX);
    let backlogs = LEARNED_QUEUES.into_iter().chain([TAGGED_QUEUE]).map(|queue| format!("{queue}body:"));
    let backlogs: Vec<String> = backlogs.collect();
    backlogs.iter().for_each(|prefix| write_values(client, prefix, 0..backlog, ""));

    run_example(&mesh);
    let cached = values_in(300, MAX);
    write_values(client, "cache:", 0..cached, "");
    until_every(POLL, "the operator's group has absorbed the learned ones", PATIENCE, || {
        run_jobs(client);
        groups::list(&mesh, 0)
            .is_some_and(|list| groups::are_settled(&list) && list.len() == 1 && list[0]["name"] == "jobs")
    });
    write_values(client, "later:", 0..cached, "");

    assert!(count_existing(client, "cache:", 0..cached) < cached / 2, "the cache is evicted");
    for prefix in &backlogs {
        assert_eq!(count_existing(client, prefix, 0..backlog), backlog, "{prefix}");
    }
    assert_replicas_agree(&mesh);
}
